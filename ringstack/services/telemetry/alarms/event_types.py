"""Event types and traits, named as in Ceilometer. Pure.

They cover Nova, Cinder, Glance and Neutron resources.
"""

from __future__ import annotations

from collections.abc import Mapping
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

from ringstack.services.telemetry.tables.alarm import AlarmRule, EventCondition

NEVER_FIRES_PREFIX = "This alarm can never be raised: "
TRAIT = "traits."
TEXT, INTEGER = 1, 2  # Trait type codes.
# Event fields other than traits.
FIELDS = frozenset({"message_id", "event_type", "generated"})
CHANGED = "changed"  # Action reported for every state change of a server.


class EventSource(NamedTuple):
    """Events of one resource type.

    `types` maps the service's actions to event types, and `traits` maps trait names to paths in the
    row, such as `flavor.name`.
    """

    types: Mapping[str, str]
    traits: Mapping[str, str]


def conditions_of(rule: AlarmRule) -> list[EventCondition]:
    """Return the conditions of an event rule."""
    assert not isinstance(rule["query"], str), "only a threshold rule has a query string"
    return rule["query"]


def _traits(owner: str = "project_id", **extra_traits: str) -> dict[str, str]:
    return {"tenant_id": owner, "project_id": owner, "resource_id": "id", **extra_traits}


def _end_events(prefix: str, *same_name: str, **renamed: str) -> dict[str, str]:
    names = {name: name for name in same_name} | renamed
    return {action: f"{prefix}.{name}.end" for action, name in names.items()}


_SERVER = "compute.instance"
_STORAGE_TRAITS = {"user_id": "user_id", "display_name": "name", "status": "status", "size": "size"}
KINDS: Mapping[str, EventSource] = {
    "server": EventSource(
        {
            CHANGED: f"{_SERVER}.update",
            **_end_events(
                _SERVER, "create", "delete", "reboot", "rebuild", "resize", "pause", "unpause"
            ),
            **_end_events(_SERVER, "suspend", "resume", "rescue", "unrescue", "shelve", "unshelve"),
            **_end_events(_SERVER, start="power_on", stop="power_off", createImage="snapshot"),
            **_end_events(_SERVER, migrate="resize", evacuate="rebuild"),
            **_end_events(f"{_SERVER}.resize", confirmResize="confirm", revertResize="revert"),
            **{f"{action}_volume": f"{_SERVER}.volume.{action}" for action in ("attach", "detach")},
            **{
                f"{action} failed": f"{_SERVER}.{action}.error"
                for action in ("create", "rebuild", "resize")
            },
            "migrate failed": f"{_SERVER}.resize.error",
            "evacuate failed": f"{_SERVER}.rebuild.error",
        },
        _traits(
            user_id="user_id",
            instance_id="id",
            display_name="name",
            instance_flavor_id="flavor_id",
            instance_type="flavor.name",
            state="vm_state",
            vcpus="flavor.vcpus",
            memory_mb="flavor.ram_mb",
            root_gb="flavor.disk_gb",
        ),
    ),
    "volume": EventSource(
        _end_events("volume", "create", "delete", extend="resize"),
        _traits(**_STORAGE_TRAITS, type="volume_type_id"),
    ),
    "snapshot": EventSource(
        _end_events("snapshot", "create", "delete"),
        _traits(**_STORAGE_TRAITS, volume_id="volume_id"),
    ),
    "image": EventSource(
        {"create": "image.create", "activate": "image.activate", "delete": "image.delete"},
        _traits("owner", name="name", status="status", size="size"),
    ),
    "floating_ip": EventSource(_end_events("floatingip", "create", "delete"), _traits()),
}


def traits_of(source: EventSource, row: Mapping[str, Any]) -> list[list[Any]]:
    """Return `[name, type, value]` for each trait that is set in a resource's row."""
    traits = []
    for name, path in source.traits.items():
        column, _, key = path.partition(".")
        value = row[column][key] if key else row[column]
        if value is not None:
            traits.append([name, INTEGER if isinstance(value, int) else TEXT, value])
    return traits


def matching_sources(pattern: str) -> list[EventSource]:
    """Return the event sources that have an event type matching a glob pattern."""
    return [
        source
        for source in KINDS.values()
        if any(fnmatchcase(name, pattern) for name in source.types.values())
    ]


def unmatchable_reason(rule: AlarmRule) -> str:
    """Return why no event can ever match a rule, or "" if one can."""
    sources = matching_sources(rule["event_type"])
    if not sources:
        return f"{NEVER_FIRES_PREFIX}this cloud has no events of the type {rule['event_type']}"
    trait_fields = {condition["field"] for condition in conditions_of(rule)} - FIELDS
    missing = min(
        (trait_fields - {TRAIT + name for name in source.traits} for source in sources), key=len
    )
    names = ", ".join(sorted(missing))
    return f"{NEVER_FIRES_PREFIX}events of this type do not include {names}" if missing else ""
