"""What a template would do: the same questions as when it is done, with nothing asked of anybody."""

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
    kind_of,
    plan_update,
    properties_of,
)
from stackd.template.definition import LATER, ResolvedTemplate
from stackd.template.functions import UNKNOWN

Changes = dict[str, list[dict[str, Any]]]  # resources, by what becomes of them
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


def changes(design: ResolvedTemplate, held: Iterable[Row]) -> Changes:
    """What an update does to each resource, and why, without a look into stacks within. Raises TemplateFault."""
    found: Changes = {}
    for _ in steps(design, held, found, None):
        pass
    return found


def foresee(design: ResolvedTemplate, row: Row, attributes: Row) -> None:
    """A resource stays, and will tell this; a template's output may be how others name it."""
    kind, after = kind_of(row["kind"], row["name"]), {**row, "attributes": attributes}
    data = {"reference": kind.reference(after)} if isinstance(kind, Nested) else row["data"]
    design.know([{**after, "status": COMPLETE, "data": data}])


def steps(
    design: ResolvedTemplate, held: Iterable[Row], found: Changes, live: Mapping[str, Row] | None
) -> Iterator[tuple[Row, Nested, dict[str, Any]]]:
    """The same into `found`. It stops at each stack within that is changed in place, of which who looks into it may `foresee` more.

    `live` is what has been found other than it was made, by the ids of resources.
    If `live` is None, references were not resolved, so unsupported updates are not detected.
    """
    current = {row["name"]: row for row in held if not row["replaced"]}
    found |= {name: [] for name in (UNCHANGED, UPDATED, REPLACED, ADDED, DELETED)}
    for name in graphlib.TopologicalSorter(design.needs).static_order():
        target, kind, after = properties_of(design, name)
        row, told = (
            current.get(name),
            {"resource_name": name, "resource_type": design.resources[name].type},
        )
        if row is None or row["action"] == INIT:
            found[ADDED].append({**told, "properties": shown(after)})
            continue
        check_external(target, row)
        told |= {"physical_resource_id": row["physical_id"], "resource_id": row["id"]}
        observed = (live or {}).get(row["id"], {})
        is_same, other = plan_update(row, target, after, observed, design.restored(name))
        if is_same and live is not None:
            check_supported(name, design.resources[name].type, other, after)
        if row["physical_id"] and (action := design.restricted(name, other, is_same=is_same)):
            told["restricted"] = action  # the update fails there
        if not is_same:
            found[REPLACED].append({**told, "properties": shown(after), "because": sorted(other)})
            continue
        row = {**row, "kind": target, "type": design.resources[name].type}
        is_due = bool(other) or row["status"] == FAILED or NEEDS_UPDATE in row["data"]
        attributes = row["attributes"] or ({} if row["status"] == COMPLETE else {LATER: True})
        foresee(design, row, kind.foretold(attributes, after, other) if is_due else attributes)
        found[UPDATED if is_due else UNCHANGED].append(
            {**told, "properties": shown(after), "because": sorted(other)}
        )
        if is_due and isinstance(kind, Nested):
            yield row, kind, after
    for name in current.keys() - design.resources.keys():
        row = current[name]
        found[DELETED].append(
            {
                "resource_name": name,
                "resource_type": row["type"],
                "physical_resource_id": row["physical_id"],
            }
        )
