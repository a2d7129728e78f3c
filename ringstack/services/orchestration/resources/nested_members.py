"""Names, references and attributes of the resources in a nested stack or group."""

from __future__ import annotations

from typing import Any

from ringstack.services.orchestration import restore
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.resources.base import ResourceContext
from ringstack.services.orchestration.restore import MEMBERSHIP
from ringstack.services.orchestration.tables.documents import RestoreOrder
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.template.definition import REFERENCE, ResolvedTemplate
from ringstack.services.orchestration.template.functions import attributes_in
from ringstack.services.orchestration.template.resolver import UNKNOWN


def member_reference(row: ResourceRow) -> Any:
    """Return a resource's reference ID."""
    return row["data"].get("reference", row["physical_id"])


def member_attributes(row: ResourceRow) -> dict[str, Any]:
    """Return a nested resource's attributes and reference for its parent."""
    return {**row["attributes"], REFERENCE: member_reference(row)}


def resolved_members(template: ResolvedTemplate) -> dict[str, Any]:
    """Return the attributes and references of a resolved template's resources."""
    resolved = template.resource_data.items()
    by_name = {
        name: {**member.attributes, REFERENCE: member.reference} for name, member in resolved
    }
    return {name: by_name.get(name, UNKNOWN) for name in template.resources}


def referenced_members(context: ResourceContext) -> set[str]:
    """Return the nested resources that the parent references as `resource.NAME`."""
    references = attributes_in(context.stack["definition"]["template"])
    own_attributes = [attribute for name, attribute in references if name == context.row["name"]]
    return {path.split(".")[1] for path in own_attributes if path.startswith("resource.")}


def removed_members(context: ResourceContext) -> set[str]:
    """Return the names of the members that were permanently removed from a group."""
    return set(context.data.get("gone", ()))


def substitute_index(value: Any, index_var: str, number: str) -> Any:
    """Return `value` with `index_var` replaced by `number` in all nested strings and keys."""
    if isinstance(value, str):
        return value.replace(index_var, number)
    if isinstance(value, list):
        return [substitute_index(item, index_var, number) for item in value]
    if isinstance(value, dict):
        return {
            substitute_index(name, index_var, number): substitute_index(item, index_var, number)
            for name, item in value.items()
        }
    return value


def restore_order(context: ResourceContext) -> RestoreOrder:
    """Return this nested stack's part of the plan for an unfinished snapshot restore, or {}."""
    return restore.entry_for(
        restore.order_of(context.stack["definition"]), context.row["name"], context.row["type"]
    )


def apply_snapshot_membership(context: ResourceContext) -> bool:
    """If the group is being restored, use the snapshot's member list and return True.

    If the restore failed and a normal update follows, the member list from before it is used again.
    """
    restored, before = restore_order(context), context.data.pop("unrestored", None)
    members = {name: context.data.pop(name) for name in MEMBERSHIP if name in context.data}
    if before is not None and context.row["status"] == stacks.FAILED:
        members = before
    is_restoring = restore.is_pending(restored, context.row)
    context.data |= {**restored["members"], "unrestored": members} if is_restoring else members
    return is_restoring
