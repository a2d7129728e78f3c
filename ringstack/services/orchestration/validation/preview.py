"""Preview of a stack update, using the engine's logic but calling no service."""

from __future__ import annotations

import graphlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from core.json_types import JsonObject
from ringstack.services.orchestration.db.stacks import COMPLETE, FAILED, INIT, NEEDS_UPDATE
from ringstack.services.orchestration.resources import registry
from ringstack.services.orchestration.resources.nested import NestedStack
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.template.definition import (
    MORE_ATTRIBUTES_LATER,
    ResolvedTemplate,
)
from ringstack.services.orchestration.template.resolver import UNKNOWN

Changes = dict[str, list[dict[str, Any]]]  # Resources grouped by the kind of change.
UNCHANGED, UPDATED, REPLACED = "unchanged", "updated", "replaced"
ADDED, DELETED = "added", "deleted"


def to_preview_value(value: Any) -> Any:
    """Return `value` as JSON data, with UNKNOWN replaced by "<known later>"."""
    if value is UNKNOWN:
        return "<known later>"
    if isinstance(value, dict):
        return {name: to_preview_value(item) for name, item in value.items()}
    return [to_preview_value(item) for item in value] if isinstance(value, list) else value


def changes(resolved: ResolvedTemplate, resource_rows: Iterable[ResourceRow]) -> Changes:
    """Return how and why an update changes each resource, ignoring nested stacks.

    Raises:
        TemplateFault: The template is invalid.
    """
    result: Changes = {}
    for _ in steps(resolved, resource_rows, result, None):
        pass
    return result


def record_prediction(resolved: ResolvedTemplate, row: ResourceRow, attributes: JsonObject) -> None:
    """Record the predicted attributes of a resource that the update keeps.

    The reference of a nested stack may come from one of its outputs.
    """
    resource_type = registry.stored_type(row)
    after: ResourceRow = {**row, "attributes": attributes}
    data = (
        {"reference": resource_type.reference(after)}
        if isinstance(resource_type, NestedStack)
        else row["data"]
    )
    resolved.add_resource_data([{**after, "status": COMPLETE, "data": data}])


def steps(
    resolved: ResolvedTemplate,
    resource_rows: Iterable[ResourceRow],
    result: Changes,
    live: Mapping[str, JsonObject] | None,
) -> Iterator[tuple[ResourceRow, NestedStack, dict[str, Any]]]:
    """Add each resource's planned change to `result`, in the format that `changes` returns.

    The generator yields at each nested stack that is updated in place. The caller may then preview
    that stack and call `record_prediction` before resuming.

    `live` holds the drifted properties by resource ID. None means that the caller has not resolved
    object names to IDs, so the check for unsupported updates is skipped.
    """
    current = {row["name"]: row for row in resource_rows if not row["replaced"]}
    result |= {name: [] for name in (UNCHANGED, UPDATED, REPLACED, ADDED, DELETED)}
    for name in graphlib.TopologicalSorter(resolved.dependencies).static_order():
        type_name, resource_type, after = registry.resolve_resource(resolved, name)
        row = current.get(name)
        entry: JsonObject = {"resource_name": name, "resource_type": resolved.resources[name].type}
        if row is None or row["action"] == INIT:
            result[ADDED].append({**entry, "properties": to_preview_value(after)})
            continue
        registry.check_external(type_name, row)
        entry |= {"physical_resource_id": row["physical_id"], "resource_id": row["id"]}
        observed = (live or {}).get(row["id"], {})
        in_place, property_changes = registry.plan_update(
            row, type_name, after, observed, resolved.restore_entry(name)
        )
        if in_place and live is not None:
            registry.check_supported(name, resolved.resources[name].type, property_changes, after)
        if row["physical_id"] and (
            action := resolved.restricted_action(name, property_changes, in_place=in_place)
        ):
            entry["restricted"] = action  # The update would fail at this resource.
        entry |= {"properties": to_preview_value(after), "because": sorted(property_changes)}
        if not in_place:
            result[REPLACED].append(entry)
            continue
        row = {**row, "resolved_type": type_name, "type": resolved.resources[name].type}
        needs_update = (
            bool(property_changes) or row["status"] == FAILED or NEEDS_UPDATE in row["data"]
        )
        attributes = row["attributes"] or (
            {} if row["status"] == COMPLETE else {MORE_ATTRIBUTES_LATER: True}
        )
        if needs_update:
            attributes = resource_type.preview_attributes(attributes, after, property_changes)
            if disruption := resource_type.disruption(after, property_changes):
                entry["disruption"] = disruption
        record_prediction(resolved, row, attributes)
        result[UPDATED if needs_update else UNCHANGED].append(entry)
        if needs_update and isinstance(resource_type, NestedStack):
            yield row, resource_type, after
    for name in current.keys() - resolved.resources.keys():
        row = current[name]
        entry = {"resource_name": name, "resource_type": row["type"]}
        entry["deletion_policy"] = registry.deletion_policy_of(row)
        result[DELETED].append({**entry, "physical_resource_id": row["physical_id"]})
