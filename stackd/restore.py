"""A restoration is an order beside a stack's template, and ends when the stack is complete. Templates and properties stay their users' own. Pure.

`Wanted.restoring` has the `id` of a snapshot, what that says of `resources` by their names, and a `mark` that tells this time from others.
With a mark, whatever has not had it is overwritten. Without one nothing is, and only what must be made anyway is made of its image or backup.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from core.sql.rows import Row
from stackd.template.environment import is_template

HELD = "snapshot"  # in a resource's data: what the last snapshot has made of it
MARK = "restored"  # there, too: of the restoration that has made or overwritten it
MEMBERSHIP = ("size", "gone")  # in a group's data: who is in it, besides what its template says


def order(snapshot: Row, mark: str) -> Row:
    """To have a snapshot back."""
    return {"id": snapshot["id"], "mark": mark, "resources": _said(snapshot["data"]["resources"])}


def _said(resources: Row) -> Row:
    """By their names: what each is made of; of a stack the same of all in it, and of a group who was in it."""
    found = {}
    for name, one in resources.items():
        data = one["resource_data"]
        if HELD in data:
            found[name] = {"type": one["type"], HELD: data[HELD]}
        elif "resources" in one:
            members = {key: data[key] for key in MEMBERSHIP if key in data}
            within = _said(one["resources"])
            found[name] = {"type": one["type"], "members": members, "resources": within}
    return found


def of(wanted: Row | None) -> Row:
    """The order of a stack as it is stored; empty for none."""
    return (wanted or {}).get("restoring") or {}


def stopped(wanted: Row) -> Row:
    """A stack as it is stored, of which nothing more is overwritten."""
    return {**wanted, "restoring": {**of(wanted), "mark": ""}} if of(wanted) else wanted


def part(restoring: Row, name: str, type_name: str) -> Row:
    """What an order says of a resource, which for a stack within is an order again; empty for nothing."""
    said = restoring.get("resources", {}).get(name)
    if not said:
        return {}
    are_templates = is_template(said["type"]) and is_template(type_name)  # Paths may differ.
    is_same_type = are_templates or said["type"] == type_name
    return {**restoring, "resources": {}, **said} if is_same_type else {}


def is_owed(said: Row, row: Row) -> bool:
    """Whether a resource that is there is still to be overwritten."""
    has_failed = (row["action"], row["status"]) == ("UPDATE", "FAILED")
    return bool(said.get("mark")) and (row["data"].get(MARK) != said["mark"] or has_failed)


def is_unready(row: Row) -> bool:
    """Whether a restoration has begun to make a resource that has not come to be."""
    return MARK in row["data"] and row["action"] == "CREATE" and row["status"] != "COMPLETE"


def made_of(said: Row, properties: Mapping[str, Any]) -> Mapping[str, Any]:
    """What a resource is asked for with to hold what it held; unless an update has come between that names another source."""
    if HELD not in said:
        return properties
    held = said[HELD]
    sources = held["instead_of"]
    if not said["mark"] and any(properties.get(name) != sources[name] for name in sources):
        return properties
    found = {
        **properties,
        **dict.fromkeys((*sources, "source_volid")),
        held["property"]: held["id"],
    }
    if "size" in held:  # it may have been grown by hand
        found["size"] = max(held["size"], properties.get("size") or 0)
    return found
