"""What a template would do: the same questions as when it is done, with nothing asked of anybody."""

from __future__ import annotations

import graphlib
from collections.abc import Iterable
from typing import Any

from core.rows import Row
from stackd.functions import UNKNOWN
from stackd.kinds.kind import REPLACE
from stackd.kinds.table import check_external, is_broken, properties_of
from stackd.wanted import Design

UNCHANGED, UPDATED, REPLACED, ADDED, DELETED = (
    "unchanged",
    "updated",
    "replaced",
    "added",
    "deleted",
)


def shown(value: Any) -> Any:
    """A value as JSON has it; what is not known yet says so."""
    if value is UNKNOWN:
        return "<known later>"
    if isinstance(value, dict):
        return {name: shown(one) for name, one in value.items()}
    return [shown(one) for one in value] if isinstance(value, list) else value


def changes(design: Design, held: Iterable[Row]) -> dict[str, list[dict[str, Any]]]:
    """What an update does to each resource, and why. Raises TemplateFault."""
    current = {row["name"]: row for row in held if not row["replaced"]}
    found: dict[str, list[dict[str, Any]]] = {
        name: [] for name in (UNCHANGED, UPDATED, REPLACED, ADDED, DELETED)
    }
    for name in graphlib.TopologicalSorter(design.needs).static_order():
        target, kind, after = properties_of(design, name)
        row, told = (
            current.get(name),
            {"resource_name": name, "resource_type": design.resources[name].type},
        )
        if row is None:
            found[ADDED].append({**told, "properties": shown(after)})
            continue
        check_external(target, row)
        told |= {"physical_resource_id": row["physical_id"], "resource_id": row["id"]}
        other = kind.change(row["properties"], after)
        is_same = row["kind"] == target and not is_broken(row) and REPLACE not in other.values()
        if row["physical_id"] and (action := design.restricted(name, other, is_same=is_same)):
            told["restricted"] = action  # the update fails there
        if not is_same:
            found[REPLACED].append({**told, "properties": shown(after), "because": sorted(other)})
            continue
        attributes = kind.foretold(row["attributes"], after, other) if other else row["attributes"]
        design.know([{**row, "attributes": attributes}])
        found[UPDATED if other else UNCHANGED].append(
            {**told, "properties": shown(after), "because": sorted(other)}
        )
    for name in current.keys() - design.resources.keys():
        row = current[name]
        found[DELETED].append(
            {
                "resource_name": name,
                "resource_type": row["type"],
                "physical_resource_id": row["physical_id"],
            }
        )
    return found
