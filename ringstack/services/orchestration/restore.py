"""Restore orders, which describe how to restore a stack from a snapshot. Pure.

A restore order is a plan stored in the stack's definition until the stack is complete. It never
modifies the user's template or properties.

`StackDefinition.restoring` holds the snapshot `id`, the snapshot's `resources` by name, and a
`mark` that identifies this restore attempt. With a mark, every resource that lacks the mark is
overwritten. Without a mark, nothing is overwritten, and only resources that must be created anyway
use their image or backup.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from ringstack.services.orchestration.tables.documents import (
    ExportedResource,
    RestoreOrder,
    StoredDefinition,
)
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.tables.snapshot import SnapshotRow
from ringstack.services.orchestration.template.environment import is_template

# Key in resource data: the image or backup from the last snapshot.
SNAPSHOT_KEY: Final = "snapshot"
# Key in resource data: the mark of the restore that created or overwrote it.
MARK = "restored"
# Keys in group data that determine membership, in addition to the template.
MEMBERSHIP = ("size", "gone")


def build_order(snapshot: SnapshotRow, mark: str) -> RestoreOrder:
    """Build the plan (restore order) for restoring a stack from `snapshot`.

    `mark` is the unique ID of this restore attempt. Each restored resource records the mark, so
    that it is overwritten only once.
    """
    return {
        "id": snapshot["id"],
        "mark": mark,
        "resources": _restore_entries(snapshot["data"]["resources"]),
    }


def _restore_entries(resources: dict[str, ExportedResource]) -> dict[str, RestoreOrder]:
    """Return, by resource name, the image or backup from which to restore each resource.

    The entry of a nested stack holds the entries of its resources. The entry of a group also holds
    its size and its removed members.
    """
    entries: dict[str, RestoreOrder] = {}
    for name, resource in resources.items():
        data = resource["resource_data"]
        if SNAPSHOT_KEY in data:
            entries[name] = {"type": resource["type"], SNAPSHOT_KEY: data[SNAPSHOT_KEY]}
        elif "resources" in resource:
            members = {key: data[key] for key in MEMBERSHIP if key in data}
            nested_entries = _restore_entries(resource["resources"])
            entries[name] = {
                "type": resource["type"],
                "members": members,
                "resources": nested_entries,
            }
    return entries


def order_of(definition: StoredDefinition | None) -> RestoreOrder:
    """Return the snapshot restore plan (restore order) in a stored stack definition, or {}."""
    return (definition.get("restoring") if definition else None) or {}


def without_mark(definition: StoredDefinition) -> StoredDefinition:
    """Return the definition changed so that its snapshot restore overwrites no existing resource.

    This clears `mark`, the ID of the restore attempt. Resources that must be created anyway still
    use their image or backup from the snapshot.
    """
    return (
        {**definition, "restoring": {**order_of(definition), "mark": ""}}
        if order_of(definition)
        else definition
    )


def entry_for(restoring: RestoreOrder, name: str, type_name: str) -> RestoreOrder:
    """Return one resource's part of the snapshot restore plan `restoring`.

    The result is empty if the plan has no resource of this name and type. For a nested stack, the
    result is itself a restore plan.
    """
    entry = restoring.get("resources", {}).get(name)
    if not entry:
        return {}
    are_templates = is_template(entry["type"]) and is_template(type_name)  # Paths may differ.
    is_same_type = are_templates or entry["type"] == type_name
    return {**restoring, "resources": {}, **entry} if is_same_type else {}


def is_pending(entry: RestoreOrder, row: ResourceRow) -> bool:
    """Return True if the restore must still overwrite this existing resource."""
    has_failed = (row["action"], row["status"]) == ("UPDATE", "FAILED")
    return bool(entry.get("mark")) and (row["data"].get(MARK) != entry["mark"] or has_failed)


def is_half_created(row: ResourceRow) -> bool:
    """Return True if a restore started creating this resource but did not finish."""
    return MARK in row["data"] and row["action"] == "CREATE" and row["status"] != "COMPLETE"


def restore_properties(entry: RestoreOrder, properties: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the properties that recreate a resource from its snapshot's image or backup.

    `properties` is returned unchanged if the snapshot has no image or backup of the resource. It is
    also unchanged if an update after the restore gave the resource a different source.
    """
    if SNAPSHOT_KEY not in entry:
        return properties
    snapshot = entry[SNAPSHOT_KEY]
    sources = snapshot["instead_of"]
    if not entry["mark"] and any(properties.get(name) != sources[name] for name in sources):
        return properties
    restored = {
        **properties,
        **dict.fromkeys((*sources, "source_volid")),
        snapshot["property"]: snapshot["id"],
    }
    if "size" in snapshot:  # The volume may have been extended outside the stack.
        restored["size"] = max(snapshot["size"], properties.get("size") or 0)
    return restored
