"""Property schemas, values and conversions for the `OS::Nova::Server` resource type."""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from core.errors import Refused
from core.json_types import JsonObject
from ringstack.services.orchestration.resources.base import (
    REQUIRED_STRING,
    Property,
    ResourceContext,
    optional_strings,
)
from ringstack.services.orchestration.resources.network import BASE as NETWORKS
from ringstack.services.orchestration.resources.network import PORT_PROPERTIES
from ringstack.services.orchestration.template.resolver import UNKNOWN

CFNTOOLS, RAW, SOFTWARE_CONFIG = "HEAT_CFNTOOLS", "RAW", "SOFTWARE_CONFIG"
REBUILD, RESIZE, POLICY_REPLACE, POLICY_IGNORE = "REBUILD", "RESIZE", "REPLACE", "IGNORE"
REBUILD_PRESERVE_EPHEMERAL = "REBUILD_PRESERVE_EPHEMERAL"
# All are accepted, and all poll the server's signal URL.
TRANSPORTS = ("POLL_SERVER_CFN", "POLL_SERVER_HEAT", "POLL_TEMP_URL")


INTERFACE = {
    **optional_strings("fixed_ip", "floating_ip", "tag"),
    **{name: Property(refers=name) for name in ("port", "network", "subnet")},
    "uuid": Property(refers="network", alias_of="network"),
    "allocate_network": Property(allowed=("none", "auto")),
    "port_extra_properties": Property("map", parts=PORT_PROPERTIES),
}
LEGACY_DISK = {
    "device_name": REQUIRED_STRING,
    **optional_strings("volume_id", "snapshot_id"),
    "volume_size": Property("integer"),
    "delete_on_termination": Property("boolean"),
}
DISK = {
    **LEGACY_DISK,
    **optional_strings("device_name", "device_type", "disk_bus"),
    **{name: Property(refers=name) for name in ("image", "volume_type")},
    "image_id": Property(refers="image", alias_of="image"),
    **dict.fromkeys(("boot_index", "swap_size", "ephemeral_size"), Property("integer")),
    "ephemeral_format": Property(allowed=("ext2", "ext3", "ext4", "xfs", "ntfs")),
}


class NetworkSpec(NamedTuple):
    """Port, network and subnet IDs and the fixed IP requested for a server's interface.

    Empty fields match any interface.
    """

    port: str = ""
    network: str = ""
    subnet: str = ""
    address: str = ""

    def matches(self, interface: JsonObject) -> bool:
        """Return True if `interface` matches this specification. Pure."""
        if self.port:
            return bool(interface["port_id"] == self.port)
        addresses = interface["fixed_ips"]
        return (
            self.network in {"", interface["net_id"]}
            and (
                not self.subnet
                or any(fixed_ip["subnet_id"] == self.subnet for fixed_ip in addresses)
            )
            and (
                not self.address
                or any(fixed_ip["ip_address"] == self.address for fixed_ip in addresses)
            )
        )


async def resolve_network_spec(context: ResourceContext, entry: Mapping[str, Any]) -> NetworkSpec:
    """Resolve the names in one entry of a server's `networks` to IDs.

    Raises:
        NotFound: The port, network or subnet does not exist.
        Refused: The entry names no port, network or subnet.
    """
    if entry.get("port"):
        return NetworkSpec(await context.find(f"{NETWORKS}/ports", "ports", entry["port"]))
    name, subnet = entry.get("network") or entry.get("uuid"), entry.get("subnet")
    if not name and not subnet:
        raise Refused("NoNetwork", "an interface needs a port, a network or a subnet")
    if subnet:
        subnet = await context.find(f"{NETWORKS}/subnets", "subnets", subnet)
    if name:
        network = await context.find(f"{NETWORKS}/networks", "networks", name)
    else:
        response = await context.request("GET", f"{NETWORKS}/subnets/{subnet}")
        network = str(response["subnet"]["network_id"])
    return NetworkSpec("", network, subnet or "", str(entry.get("fixed_ip") or ""))


def creates_volumes(properties: Mapping[str, Any]) -> bool:
    """Return True if the server creates volumes that are not stack resources. Pure."""
    lists = properties.get("block_device_mapping"), properties.get("block_device_mapping_v2")
    other_sources = ("volume_id", "swap_size", "ephemeral_size", "ephemeral_format")
    return any(
        not any(map(mapping.get, other_sources)) for mappings in lists for mapping in mappings or ()
    )


def is_port(entry: Mapping[str, Any]) -> bool:
    """Return True if a `networks` entry is certain to name an existing port.

    The result is False if `port` is still UNKNOWN and the entry also names a network or subnet,
    because `port` may then resolve to an empty value.
    """
    may_be_none = entry.get("port") is UNKNOWN and any(
        map(entry.get, ("network", "uuid", "subnet"))
    )
    return bool(entry.get("port")) and not may_be_none


def allocate_network_of(networks: Sequence[Mapping[str, Any]]) -> Any:
    """Return the `allocate_network` value, or an empty string if none is set."""
    return next(
        (entry["allocate_network"] for entry in networks if entry.get("allocate_network")), ""
    )


def has_create_only_setting(*networks: Any) -> bool:
    """Return True if an interface uses a setting that applies only at creation."""
    entries = [
        entry
        for network_list in networks
        if isinstance(network_list, list)
        for entry in network_list
        if isinstance(entry, dict)
    ]
    return any(entry.get("allocate_network") == "auto" or entry.get("tag") for entry in entries)


def as_strings(mapping: Mapping[str, Any] | None) -> dict[str, str]:
    """Return a copy of `mapping` with non-string values encoded as JSON."""
    return {
        str(name): value if isinstance(value, str) else json.dumps(value)
        for name, value in (mapping or {}).items()
    }


def base64_text(text: str) -> str:
    """Return `text` encoded as base64."""
    return base64.b64encode(text.encode()).decode()
