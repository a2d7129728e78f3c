"""Parsing of Ceilometer `q.field=…` filters into SQL conditions and a time range.

The conditions apply to the cloud's own resources and metrics.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, NamedTuple

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.listing import DIALECT
from ringstack.services.telemetry.alarms.fault import invalid, not_authorized
from ringstack.services.telemetry.alarms.query import Condition, parse_filters, time_us
from ringstack.services.telemetry.collection.resource_registry import (
    CREATED_BY_SERVICE,
    METRICS,
    RESOURCES,
)
from ringstack.services.telemetry.metrics import creator
from ringstack.services.telemetry.metrics.resources import CURRENT

SOURCE = "openstack"
METADATA = "metadata."
END_US = (1 << 63) // 1000 - 1
LIMIT, LIMIT_MAX = 100, 1000
FIELD_ALIASES = {name: f"{name}_id" for name in ("resource", "project", "user")}
COLUMNS: dict[str, sa.ColumnElement[Any]] = {
    "resource_id": RESOURCES.c.original_resource_id,
    "project_id": RESOURCES.c.project_id,
    "user_id": RESOURCES.c.user_id,
    "source": sa.literal(SOURCE),
    "meter": METRICS.c.name,
}


class Selection(NamedTuple):
    """Conditions on resources joined with their metrics, and a half-open time range."""

    conditions: list[Condition]
    start_us: int
    stop_us: int


def parse_selection(call: ApiRequest, *allowed: str) -> Selection:
    """Return the selection of a request, limited to data visible in the Metric API.

    `allowed` names the query arguments that are accepted in addition to `q.*`.

    Raises:
        Fault: 400 for an invalid filter, or 401 or 403 if the caller is not authorised.
    """
    _check_arguments(call, allowed)
    caller_project = call.identity.project_id
    target_key = "" if call.rule.endswith("resource") else "resource"
    is_visible = creator.visible(
        call, call.rule, RESOURCES, RESOURCES.c.project_id == caller_project, target_key
    )
    same_creator = METRICS.c.creator_user_id == RESOURCES.c.creator_user_id
    conditions = [is_visible, CURRENT, CREATED_BY_SERVICE, same_creator]
    start_us, stop_us = 0, END_US
    for raw_field, op, value in parse_filters(call.query):
        field = FIELD_ALIASES.get(raw_field, raw_field)
        if field == "timestamp" and op in {"gt", "ge"}:
            start_us = min(END_US, max(start_us, time_us(field, value) + (op == "gt")))
        elif field == "timestamp" and op in {"lt", "le"}:
            stop_us = max(0, min(stop_us, time_us(field, value) + (op == "le")))
        elif field == "timestamp" or op != "eq":
            raise invalid("op", op, f"unimplemented operator for {field[:80]}")
        elif field == "project_id" and value != caller_project and not call.is_allowed(call.rule):
            raise not_authorized("project", value)
        else:
            conditions.append(_column(field) == value)
    return Selection(conditions, start_us, stop_us)


def _check_arguments(call: ApiRequest, allowed: Collection[str]) -> None:
    for name, _ in call.query.fields:
        if name not in allowed and not name.startswith("q."):
            raise bad_request(f'Unknown argument: "{name[:80]}"')


def _column(field: str) -> sa.ColumnElement[str]:
    name = field.removeprefix(METADATA)
    if name != field and name.isascii() and name.isidentifier():
        attribute: sa.ColumnElement[str] = RESOURCES.c.attributes[name].as_string()
        return attribute
    if field not in COLUMNS:
        valid_keys = f"{', '.join(COLUMNS)}, timestamp, {METADATA}…"
        hint = f"unrecognized field in query, valid keys: {valid_keys}"
        raise bad_request(f'Unknown argument: "{field[:80]}": {hint}')
    return COLUMNS[field]


def limit_of(call: ApiRequest) -> int:
    """Return the request's `limit`, or the default. An invalid limit raises a 400 fault."""
    limit = DIALECT.page(call.query).limit
    if limit is not None and not 1 <= limit <= LIMIT_MAX:
        raise invalid("limit", call.query.get("limit"), f"It should be between 1 and {LIMIT_MAX}.")
    return limit or LIMIT
