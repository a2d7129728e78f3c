"""Names, references and attributes of the resources in a nested stack or group."""

from __future__ import annotations

from typing import Any

from core.sql.rows import Row
from stackd.resources.base import (
    ResourceContext,
)
from stackd.template.definition import (
    REFERENCE,
    ResolvedTemplate,
)
from stackd.template.functions import attributes_in
from stackd.template.resolver import UNKNOWN


def member_reference(row: Row) -> Any:
    """Return a resource's reference ID."""
    return row["data"].get("reference", row["physical_id"])


def member_attributes(row: Row) -> dict[str, Any]:
    """Return a nested resource's attributes and reference for its parent."""
    return {**row["attributes"], REFERENCE: member_reference(row)}


def resolved_members(design: ResolvedTemplate) -> dict[str, Any]:
    """Return the attributes and references of a resolved template's resources."""
    resolved = design.resource_data.items()
    by_name = {
        name: {**member.attributes, REFERENCE: member.reference} for name, member in resolved
    }
    return {name: by_name.get(name, UNKNOWN) for name in design.resources}


def referenced_members(task: ResourceContext) -> set[str]:
    """Return the nested resources that the parent references as `resource.NAME`."""
    references = attributes_in(task.stack["definition"]["template"])
    own_attributes = [attribute for name, attribute in references if name == task.row["name"]]
    return {path.split(".")[1] for path in own_attributes if path.startswith("resource.")}


def removed_members(task: ResourceContext) -> set[str]:
    """Return the names of the members that were permanently removed from a group."""
    return set(task.data.get("gone", ()))


def numbered(value: Any, mark: str, number: str) -> Any:
    """Return `value` with `mark` replaced by `number` in all nested strings and keys."""
    if isinstance(value, str):
        return value.replace(mark, number)
    if isinstance(value, list):
        return [numbered(item, mark, number) for item in value]
    if isinstance(value, dict):
        return {
            numbered(name, mark, number): numbered(item, mark, number)
            for name, item in value.items()
        }
    return value
