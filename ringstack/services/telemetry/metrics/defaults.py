"""Defaults of a new cloud: Gnocchi's and Ceilometer's policies and resource types."""

from __future__ import annotations

from core.json_types import JsonObject
from core.sql import rows
from ringstack.services.telemetry.metrics.archive_policy import DEFAULT_METHODS
from ringstack.services.telemetry.metrics.attributes import parse_specs
from ringstack.services.telemetry.metrics.resource_types import GENERIC
from ringstack.services.telemetry.metrics.times import SECOND_NS
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.tables import archive_policy, archive_policy_rule, resource_type
from ringstack.services.telemetry.tables.metric import (
    ArchivePolicyRow,
    ArchivePolicyRuleRow,
    AttributeSpec,
    ResourceTypeRow,
)

MINUTE_S, HOUR_S, DAY_S = 60, 3600, 86_400
LOW = ((5 * MINUTE_S, 30 * DAY_S),)
MEDIUM = ((MINUTE_S, 7 * DAY_S), (HOUR_S, 365 * DAY_S))
HIGH = ((1, HOUR_S), (MINUTE_S, 7 * DAY_S), (HOUR_S, 365 * DAY_S))
FINE = ((1, HOUR_S), (MINUTE_S, DAY_S), (HOUR_S, 365 * DAY_S))
MEAN, RATE = ("mean",), ("mean", "rate:mean")
POLICIES = {  # Values are (granularity, timespan) pairs in seconds, methods and back window.
    "low": (LOW, DEFAULT_METHODS, 0),
    "medium": (MEDIUM, DEFAULT_METHODS, 0),
    "high": (HIGH, DEFAULT_METHODS, 0),
    "bool": (((1, 365 * DAY_S),), ("last",), 3600),
    "ceilometer-low": (LOW, MEAN, 0),
    "ceilometer-low-rate": (LOW, RATE, 0),
    "ceilometer-high": (FINE, MEAN, 0),
    "ceilometer-high-rate": (FINE, RATE, 0),
}
RULE: ArchivePolicyRuleRow = {
    "name": "default",
    "metric_pattern": "*",
    "archive_policy_name": "low",
}


def _required_strings(*names: str) -> JsonObject:
    return {name: {"type": "string", "max_length": 255} for name in names}


def _optional_strings(*names: str) -> JsonObject:
    return {name: {"type": "string", "max_length": 255, "required": False} for name in names}


def _optional(kind: str, *names: str) -> JsonObject:
    return {name: {"type": kind, "required": False} for name in names}


PART_OF_SERVER = {**_required_strings("name"), "instance_id": {"type": "uuid"}}
ON_HOST = {**_required_strings("host_name"), **_optional_strings("device_name")}
TYPES: dict[str, JsonObject] = {
    GENERIC: {},
    "image": {**_required_strings("name"), **_optional_strings("container_format", "disk_format")},
    "instance": {
        **_required_strings("flavor_id", "display_name", "flavor_name"),
        **_optional_strings("image_ref", "host", "server_group", "availability_zone"),
        **_optional("datetime", "launched_at", "created_at", "deleted_at"),
    },
    "instance_disk": PART_OF_SERVER,
    "instance_network_interface": PART_OF_SERVER,
    "volume": {
        **_optional_strings("display_name", "volume_type", "volume_type_id"),
        **_optional("uuid", "image_id", "instance_id"),
    },
    "swift_account": _optional_strings("storage_policy"),
    **{name: {} for name in ("ceph_account", "network", "identity", "ipmi", "stack", "queue")},
    "host": _required_strings("host_name"),
    "host_network_interface": ON_HOST,
    "host_disk": ON_HOST,
    "nova_compute": _required_strings("host_name"),
    "manila_share": {
        **_required_strings("host", "status"),
        **_optional_strings("name", "protocol", "availability_zone"),
    },
    "volume_provider": {},
    "volume_provider_pool": _required_strings("provider"),
    "ipmi_sensor": _required_strings("node"),
    "loadbalancer": _optional_strings("name", "availability_zone", "vip_address", "provider"),
    "dns_zone": _optional_strings("zone_name", "email", "zone_type", "pool_id"),
    "volume_service": _optional_strings("host", "binary", "zone", "status"),
}


def attributes_of(name: str) -> dict[str, AttributeSpec]:
    """Return the complete attribute specifications of a built-in resource type."""
    return parse_specs(TYPES[name])


def policy_rows() -> list[ArchivePolicyRow]:
    """Return the table rows of the default archive policies."""
    return [
        {
            "name": name,
            "back_window": back_window,
            "definition": [[step * SECOND_NS, span // step] for step, span in spans],
            "aggregation_methods": sorted(methods),
        }
        for name, (spans, methods, back_window) in POLICIES.items()
    ]


async def insert_defaults(service: Service) -> None:
    """Insert the defaults in a new cloud.

    Defaults that an operator has deleted are not restored.
    """
    async with service.database.read() as db:
        if await rows.count(db, resource_type):
            return
    async with service.database.write() as db:
        if await rows.count(db, resource_type):  # Another process inserted them first.
            return
        types: list[ResourceTypeRow] = [
            {"name": name, "attributes": attributes_of(name)} for name in TYPES
        ]
        await rows.insert_all(db, resource_type, types)
        await rows.insert_all(db, archive_policy, policy_rows())
        await rows.insert(db, archive_policy_rule, RULE)
