"""Preview of a stack update, using the engine's logic but calling no service."""

from __future__ import annotations

import graphlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from core.sql.rows import Row
from stackd.db.stacks import COMPLETE, FAILED, INIT, NEEDS_UPDATE
from stackd.resources.nested import Nested
from stackd.resources.registry import (
    check_external,
    check_supported,
    plan_update,
    properties_of,
    resource_type_of,
)
from stackd.template.definition import LATER, ResolvedTemplate
from stackd.template.resolver import UNKNOWN

Changes = dict[str, list[dict[str, Any]]]  # Resources grouped by the kind of change.
UNCHANGED, UPDATED, REPLACED, ADDED, DELETED = (
    "unchanged",
    "updated",
    "replaced",
    "added",
    "deleted",
)


def to_preview_value(value: Any) -> Any:
    """Return `value` as JSON data, with UNKNOWN replaced by "<known later>"."""
    if value is UNKNOWN:
        return "<known later>"
    if isinstance(value, dict):
        return {name: to_preview_value(item) for name, item in value.items()}
    return [to_preview_value(item) for item in value] if isinstance(value, list) else value


def changes(design: ResolvedTemplate, resource_rows: Iterable[Row]) -> Changes:
    """Return how and why an update changes each resource, ignoring nested stacks.

    Raises:
        TemplateFault: The template is invalid.
    """
    result: Changes = {}
    for _ in steps(design, resource_rows, result, None):
        pass
    return result


def record_prediction(design: ResolvedTemplate, row: Row, attributes: Row) -> None:
    """Record the predicted attributes of a resource that the update keeps.

    The reference of a nested stack may come from one of its outputs.
    """
    kind, after = (
        resource_type_of(row["resolved_type"], row["name"]),
        {**row, "attributes": attributes},
    )
    data = {"reference": kind.reference(after)} if isinstance(kind, Nested) else row["data"]
    design.add_resource_data([{**after, "status": COMPLETE, "data": data}])


def steps(
    design: ResolvedTemplate,
    resource_rows: Iterable[Row],
    result: Changes,
    live: Mapping[str, Row] | None,
) -> Iterator[tuple[Row, Nested, dict[str, Any]]]:
    """Fill `result` as `changes` does, yielding each nested stack updated in place.

    The caller may inspect that stack and call `record_prediction` before resuming. `live` holds the
    drifted properties by resource ID. If `live` is None, references were not resolved, so
    unsupported updates are not detected.
    """
    current = {row["name"]: row for row in resource_rows if not row["replaced"]}
    result |= {name: [] for name in (UNCHANGED, UPDATED, REPLACED, ADDED, DELETED)}
    for name in graphlib.TopologicalSorter(design.dependencies).static_order():
        target, kind, after = properties_of(design, name)
        row, entry = (
            current.get(name),
            {"resource_name": name, "resource_type": design.resources[name].type},
        )
        if row is None or row["action"] == INIT:
            result[ADDED].append({**entry, "properties": to_preview_value(after)})
            continue
        check_external(target, row)
        entry |= {"physical_resource_id": row["physical_id"], "resource_id": row["id"]}
        observed = (live or {}).get(row["id"], {})
        is_same, other = plan_update(row, target, after, observed, design.restored(name))
        if is_same and live is not None:
            check_supported(name, design.resources[name].type, other, after)
        if row["physical_id"] and (action := design.restricted(name, other, is_same=is_same)):
            entry["restricted"] = action  # The update would fail at this resource.
        if not is_same:
            result[REPLACED].append(
                {**entry, "properties": to_preview_value(after), "because": sorted(other)}
            )
            continue
        row = {**row, "resolved_type": target, "type": design.resources[name].type}
        is_due = bool(other) or row["status"] == FAILED or NEEDS_UPDATE in row["data"]
        attributes = row["attributes"] or ({} if row["status"] == COMPLETE else {LATER: True})
        record_prediction(
            design, row, kind.preview_attributes(attributes, after, other) if is_due else attributes
        )
        result[UPDATED if is_due else UNCHANGED].append(
            {**entry, "properties": to_preview_value(after), "because": sorted(other)}
        )
        if is_due and isinstance(kind, Nested):
            yield row, kind, after
    for name in current.keys() - design.resources.keys():
        row = current[name]
        result[DELETED].append(
            {
                "resource_name": name,
                "resource_type": row["type"],
                "physical_resource_id": row["physical_id"],
            }
        )
