"""What a request to Ceilometer's API is about: `q.field=…` as conditions on the cloud's own resources and metrics, and as a span of time."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import bad_request
from meterd.alarms.fault import invalid, not_authorized
from meterd.alarms.query import Condition, asked, time_us
from meterd.collection.resource_registry import METRICS, OURS, RESOURCES
from meterd.metrics import creator
from meterd.metrics.resources import CURRENT

SOURCE = "openstack"
METADATA = "metadata."
END_US = (1 << 63) // 1000 - 1
LIMIT, LIMIT_MAX = 100, 1000
OTHER_NAMES = {name: f"{name}_id" for name in ("resource", "project", "user")}
COLUMNS: dict[str, sa.ColumnElement[str]] = {
    "resource_id": RESOURCES.c.original_resource_id,
    "project_id": RESOURCES.c.project_id,
    "user_id": RESOURCES.c.user_id,
    "source": sa.literal(SOURCE),
    "meter": METRICS.c.name,
}


class Selection(NamedTuple):
    """Conditions on resources joined with their metrics; from an instant, until before another."""

    conditions: list[Condition]
    start_us: int
    stop_us: int


def selection(call: ApiRequest, *known: str) -> Selection:
    """What a caller asks for, of what the Metric API would show him. `known`: arguments beside `q`. Raises Fault 400, 401, 403."""
    _check_arguments(call, known)
    own = call.identity.project_id
    within = "" if call.rule.endswith("resource") else "resource"
    seen = creator.visible(call, call.rule, RESOURCES, RESOURCES.c.project_id == own, within)
    ours = METRICS.c.creator_user_id == RESOURCES.c.creator_user_id
    conditions, start_us, stop_us = [seen, CURRENT, OURS, ours], 0, END_US
    for said, op, value in asked(call.query):
        field = OTHER_NAMES.get(said, said)
        if field == "timestamp" and op in {"gt", "ge"}:
            start_us = min(END_US, max(start_us, time_us(field, value) + (op == "gt")))
        elif field == "timestamp" and op in {"lt", "le"}:
            stop_us = max(0, min(stop_us, time_us(field, value) + (op == "le")))
        elif field == "timestamp" or op != "eq":
            raise invalid("op", op, f"unimplemented operator for {field[:80]}")
        elif field == "project_id" and value != own and not call.may(call.rule):
            raise not_authorized("project", value)
        else:
            conditions.append(_column(field) == value)
    return Selection(conditions, start_us, stop_us)


def _check_arguments(call: ApiRequest, known: Collection[str]) -> None:
    for name, _ in call.query.fields:
        if name not in known and not name.startswith("q."):
            raise bad_request(f'Unknown argument: "{name[:80]}"')


def _column(field: str) -> sa.ColumnElement[str]:
    name = field.removeprefix(METADATA)
    if name != field and name.isascii() and name.isidentifier():
        found: sa.ColumnElement[str] = RESOURCES.c.attributes[name].as_string()
        return found
    if field not in COLUMNS:
        told = (
            f"unrecognized field in query, valid keys: {', '.join(COLUMNS)}, timestamp, {METADATA}…"
        )
        raise bad_request(f'Unknown argument: "{field[:80]}": {told}')
    return COLUMNS[field]


def limit_of(call: ApiRequest) -> int:
    """How many are wanted. Raises Fault 400."""
    limit = call.query.limit()
    if limit is not None and not 1 <= limit <= LIMIT_MAX:
        raise invalid("limit", call.query.get("limit"), f"It should be 1 to {LIMIT_MAX}.")
    return limit or LIMIT
