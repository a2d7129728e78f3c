"""Pagination, sorting and server filters for Compute API lists.

Handles `limit`, `marker`, `sort_key`, `sort_dir` and the link to the next page.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Generic, Literal, NamedTuple, TypedDict
from urllib.parse import urlencode

import sqlalchemy as sa

from computed import states
from computed.access import is_admin
from computed.api.regex_filter import Pattern
from computed.db import servers
from computed.tables.server_json import NicAddress
from core.api import fields as core_fields
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.cooperative_yield import iterate_cooperatively
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Database
from core.sql.table import R
from core.timestamps import SECOND_US, parse_query_time

LIMIT_MAX = 1000
NUMBER_MAX = 2**31 - 1
FILTER_BATCH_SIZE = (
    # Rows tested before yielding to other tasks. The slowest pattern takes 0.1 ms per row.
    50
)
TABLE = servers.TABLE
SORT_COLUMNS = {
    "access_ip_v4": "access_ipv4",
    "access_ip_v6": "access_ipv6",
    "auto_disk_config": "disk_config",
    "availability_zone": "availability_zone",
    "config_drive": "config_drive",
    "created_at": "created_us",
    "display_description": "description",
    "display_name": "name",
    "host": "host",
    "hostname": "hostname",
    "image_ref": "image_id",
    "instance_type_id": "flavor_id",
    "key_name": "key_name",
    "launch_index": "launch_index",
    "launched_at": "launched_us",
    "locked": "locked",
    "locked_by": "locked_by",
    "node": "host",
    "power_state": "observed_power",
    "progress": "progress",
    "project_id": "project_id",
    "root_device_name": "root_device",
    "task_state": "task_state",
    "terminated_at": "terminated_us",
    "updated_at": "updated_us",
    "user_id": "user_id",
    "uuid": "id",
    "vm_state": "vm_state",
}
ADMIN_SORT_KEYS = frozenset({"host", "node"})
EXACT_FILTERS = {
    "reservation_id": "reservation_id",
    "uuid": "id",
    "image": "image_id",
    "image_ref": "image_id",
    "flavor": "flavor_id",
    "host": "host",
    "node": "host",
    "availability_zone": "availability_zone",
    "key_name": "key_name",
    "vm_state": "vm_state",
    "task_state": "task_state",
    "user_id": "user_id",
    "project_id": "project_id",
    "tenant_id": "project_id",
    "launch_index": "launch_index",
    "hostname": "hostname",
    "progress": "progress",
}
NON_ADMIN_FILTERS = {"reservation_id", "name", "status", "image", "flavor", "ip", "changes-since"}
FILTERS_SINCE_2_83 = {
    "availability_zone",
    "config_drive",
    "key_name",
    "created_at",
    "launched_at",
    "terminated_at",
    "power_state",
    "task_state",
    "vm_state",
    "progress",
    "user_id",
}
ADDRESS_FILTERS = ("ip", "ip6")
REGEX_FILTERS: dict[str, Literal["name", "description"]] = {
    "name": "name",
    "display_name": "name",
    "description": "description",
}


class FilteredServer(TypedDict):
    """The server columns that the pattern and tag filters read."""

    id: str
    name: str
    description: str | None
    tags: list[str]


class InterfaceAddresses(TypedDict):
    """The interface columns that the address filters read."""

    server_id: str
    addresses: list[NicAddress]


class Page(NamedTuple, Generic[R]):
    """A page of rows and a flag for whether more may follow."""

    rows: list[R]
    more: bool


def integer_param(call: ApiRequest, name: str) -> int | None:
    """Return a non-negative integer query parameter, or None if it is absent.

    Raises:
        Fault: 400 if the value is not a valid integer.
    """
    raw = call.query.get(name)
    if raw is None:
        return None
    if not raw.isascii() or not raw.isdigit() or len(raw) > 12 or int(raw) > NUMBER_MAX:
        raise bad_request(f"Invalid input for query parameters {name}. Value: {raw[:80]}.")
    return int(raw)


def limit_of(call: ApiRequest) -> int:
    """Return the requested page size, capped at `LIMIT_MAX`."""
    limit = integer_param(call, "limit")
    return LIMIT_MAX if limit is None else min(limit, LIMIT_MAX)


def paginate(call: ApiRequest, all_rows: Sequence[R], key: str = "id") -> Page[R]:
    """Return the requested page from rows that are already in memory.

    Raises:
        Fault: 400 if the marker matches no row.
    """
    marker, start = call.query.get("marker"), 0
    if marker is not None:
        names = [str(row[key]) for row in all_rows]
        if marker not in names:
            raise bad_request(f"marker [{marker[:80]}] not found")
        start = names.index(marker) + 1
    limit = limit_of(call)
    selected = list(all_rows[start : start + limit])
    return Page(selected, len(selected) == limit and limit > 0)


def next_link(call: ApiRequest, name: str, page: Page[R], key: str = "id") -> JsonObject:
    """Return the link to the next page if this page is full, or an empty dict.

    A page is full when it reaches the requested limit or the maximum page size.
    """
    if not page.more or not page.rows:
        return {}
    fields = [field for field in call.query.fields if field[0] != "marker"]
    fields.append(("marker", str(page.rows[-1][key])))
    path = call.request.path.partition("/v2.1")[2]
    href = f"{call.base}/v2.1{path}?{urlencode(fields)}"
    return {name: [{"rel": "next", "href": href}]}


def parse_boolean(value: str, parameter: str) -> bool:
    """Parse a boolean query parameter, or raise Fault 400."""
    parsed = core_fields.parse_boolean(value)
    if parsed is None:
        raise bad_request(f"Invalid input for query parameters {parameter}. Value: {value[:80]}.")
    return parsed


def allowed_filters(call: ApiRequest) -> dict[str, list[str]]:
    """Return the filters in the query that the caller may use, dropping the rest.

    Administrators may use every filter.
    """
    allowed = NON_ADMIN_FILTERS | {"all_tenants", "deleted"}
    version = call.microversion
    if version >= (2, 5):
        allowed |= {"ip6"}
    if version >= (2, 26):
        allowed |= {"tags", "tags-any", "not-tags", "not-tags-any"}
    if version >= (2, 66):
        allowed |= {"changes-before"}
    if version >= (2, 73):
        allowed |= {"locked"}
    if version >= (2, 83):
        allowed |= FILTERS_SINCE_2_83
    allow_all = call.is_allowed("os_compute_api:servers:allow_all_filters")
    filters: dict[str, list[str]] = {}
    for name, value in call.query.fields:
        if name in allowed or allow_all:
            filters.setdefault(name, []).append(value)
    return filters


def filter_conditions(
    call: ApiRequest, fields: dict[str, list[str]]
) -> list[sa.ColumnElement[bool]]:
    """Return SQL conditions for the filters that the database can evaluate.

    Raises:
        Fault: 400 if a filter value is invalid.
    """
    clauses: list[sa.ColumnElement[bool]] = []
    for name, column in EXACT_FILTERS.items():
        if name in fields and name not in {"project_id", "tenant_id"}:
            values = [value.rpartition("/")[2] for value in fields[name]]
            if column in {"launch_index", "progress"}:
                clauses.append(sa.cast(TABLE.c[column], sa.Text).in_(values))
            else:
                clauses.append(TABLE.c[column].in_(values))
    if "locked" in fields:
        clauses.append(TABLE.c.locked == parse_boolean(fields["locked"][-1], "locked"))
    if "config_drive" in fields:
        clauses.append(
            TABLE.c.config_drive == bool(core_fields.parse_boolean(fields["config_drive"][-1]))
        )
    if "power_state" in fields:
        power_states = [
            power
            for power, code in states.POWER_STATE_CODES.items()
            if str(code) in fields["power_state"]
        ]
        clauses.append(TABLE.c.observed_power.in_(power_states))
    return clauses + status_condition(call, fields) + time_conditions(fields)


def status_condition(
    call: ApiRequest, fields: dict[str, list[str]]
) -> list[sa.ColumnElement[bool]]:
    """Return the SQL condition for the `status` filter.

    Raises:
        Fault: 400 for an unknown status, from microversion 2.38.
    """
    if "status" not in fields:
        return []
    choices: list[sa.ColumnElement[bool]] = []
    for status in fields["status"]:
        vm_states = states.states_of(status)
        if not vm_states and call.microversion >= (2, 38):
            raise bad_request(f"Invalid status: {status[:80]}")
        for state in vm_states:
            statuses = states.STATUSES[state]
            tasks = [
                task
                for task, task_status in statuses.items()
                if task_status == status.upper() and task
            ]
            others = [
                task
                for task, task_status in statuses.items()
                if task_status != status.upper() and task
            ]
            if statuses[""] == status.upper():
                no_other_task = TABLE.c.task_state.is_(None) | TABLE.c.task_state.not_in(others)
                choices.append((TABLE.c.vm_state == state) & no_other_task)
            else:
                choices.append((TABLE.c.vm_state == state) & TABLE.c.task_state.in_(tasks))
    return [sa.or_(*choices)] if choices else [sa.false()]


def time_conditions(fields: dict[str, list[str]]) -> list[sa.ColumnElement[bool]]:
    """Return SQL conditions for `changes-since` and `changes-before` on servers.

    Raises:
        Fault: 400 if a timestamp is invalid.
    """
    return change_time_conditions(
        TABLE.c.updated_us, {name: values[-1] for name, values in fields.items()}
    )


def change_time_conditions(
    column: sa.Column[Any], fields: Mapping[str, str]
) -> list[sa.ColumnElement[bool]]:
    """Return inclusive `changes-since` and `changes-before` conditions on `column`.

    Raises:
        Fault: 400 if a timestamp is invalid or the bounds are reversed.
    """
    clauses: list[sa.ColumnElement[bool]] = []
    bounds = {}
    for name in ("changes-since", "changes-before"):
        if name in fields:
            us = parse_query_time(fields[name])
            if us is None:
                raise bad_request(
                    f"Invalid input for query parameters {name}. Value: {fields[name][:80]}."
                )
            bounds[name] = us
            # The API displays whole seconds, so an upper bound includes all of its second.
            end_us = us if us % SECOND_US else us + SECOND_US - 1
            clauses.append(column >= us if name == "changes-since" else column <= end_us)
    if len(bounds) == 2 and bounds["changes-since"] > bounds["changes-before"]:
        raise bad_request(
            "The value of changes-since must be less than or equal to changes-before."
        )
    return clauses


def deletion_conditions(
    call: ApiRequest, fields: dict[str, list[str]]
) -> list[sa.ColumnElement[bool]]:
    """Return SQL conditions that include or exclude deleted servers.

    Deleted servers are listed for `changes-since` and `changes-before` queries, and for
    administrators that request them.

    Raises:
        Fault: 403 if a non-administrator filters by the status DELETED.
    """
    status = {value.upper() for value in fields.get("status", ())}
    if "DELETED" in status:
        if not is_admin(call):
            raise Fault(403, "Only administrators may list deleted instances")
        return [TABLE.c.deleted_us > 0]
    if "deleted" in fields and is_admin(call):
        deleted = parse_boolean(fields["deleted"][-1], "deleted")
        return [TABLE.c.deleted_us > 0 if deleted else TABLE.c.deleted_us == 0]
    if {"changes-since", "changes-before"} & fields.keys():
        return []
    return [TABLE.c.deleted_us == 0]


def filter_predicates(fields: dict[str, list[str]]) -> list[Callable[[FilteredServer], bool]]:
    """Convert the pattern and tag filters, which SQL cannot apply, to row predicates."""

    def by_pattern(name: str) -> Callable[[FilteredServer], bool]:
        pattern, column = Pattern(fields[name][-1]), REGEX_FILTERS[name]
        return lambda row: pattern.search(row[column] or "")

    def by_tags(name: str) -> Callable[[FilteredServer], bool]:
        requested = set(fields[name][-1].split(","))
        return lambda row: TAG_FILTERS[name](set(row["tags"]), requested)

    predicates = [by_pattern(name) for name in REGEX_FILTERS if name in fields]
    return predicates + [by_tags(name) for name in TAG_FILTERS if name in fields]


TAG_FILTERS: dict[str, Callable[[set[str], set[str]], bool]] = {
    "tags": lambda actual, requested: requested <= actual,
    "tags-any": lambda actual, requested: bool(requested & actual),
    "not-tags": lambda actual, requested: not requested <= actual,
    "not-tags-any": lambda actual, requested: not requested & actual,
}


def order_of(call: ApiRequest) -> list[sa.ColumnElement[Any]]:
    """Return the requested sort order, which defaults to newest first.

    Raises:
        Fault: 400 for an invalid key or direction, or 403 for an admin-only key.
    """
    keys = [value for name, value in call.query.fields if name == "sort_key"]
    directions = [value for name, value in call.query.fields if name == "sort_dir"] or ["desc"]
    order: list[sa.ColumnElement[Any]] = []
    for index, key in enumerate(keys or ["created_at"]):
        if key in keys[:index]:
            continue  # A repeated sort key has no effect.
        if key not in SORT_COLUMNS:
            raise bad_request(f"Invalid input for query parameters sort_key. Value: {key[:80]}.")
        if key in ADMIN_SORT_KEYS and not is_admin(call):
            raise Fault(403, f"Only administrators may use sort key {key}.")
        direction = directions[min(index, len(directions) - 1)]
        if direction not in {"asc", "desc"}:
            raise bad_request(
                f"Invalid input for query parameters sort_dir. Value: {direction[:80]}."
            )
        column = TABLE.c[SORT_COLUMNS[key]]
        order.append(column.asc() if direction == "asc" else column.desc())
    ascending = directions[-1] == "asc"
    tie_breakers = (TABLE.c.number, TABLE.c.id)
    order += [column.asc() if ascending else column.desc() for column in tie_breakers]
    return order


async def find_servers_by_address(
    nics: Sequence[InterfaceAddresses], fields: dict[str, list[str]]
) -> set[str]:
    """Return the IDs of servers with an address matching the `ip` or `ip6` filter."""
    patterns = [(Pattern(fields[name][-1]), name) for name in ADDRESS_FILTERS if name in fields]
    server_ids: set[str] = set()
    async for row in iterate_cooperatively(nics, FILTER_BATCH_SIZE):
        for address in row["addresses"]:
            is_ipv6 = ":" in address["addr"]
            if any(
                (name == "ip6") == is_ipv6 and pattern.search(address["addr"])
                for pattern, name in patterns
            ):
                server_ids.add(row["server_id"])
    return server_ids


async def list_servers(
    database: Database, call: ApiRequest, row_type: type[R], *where: sa.ColumnElement[bool]
) -> Page[R]:
    """Return the requested page of servers, with the columns that are the keys of `row_type`.

    Pattern filters run on rows already fetched, so a slow search does not hold a database
    connection.
    """
    fields = allowed_filters(call)
    predicates = filter_predicates(fields)
    clauses = (*where, *deletion_conditions(call, fields), *filter_conditions(call, fields))
    order = order_of(call)
    by_address = any(name in fields for name in ADDRESS_FILTERS)
    limit, marker = limit_of(call), call.query.get("marker")
    simple = not predicates and not by_address and marker is None
    nics: list[InterfaceAddresses] = []
    candidates: list[FilteredServer] = []
    ids: list[str] = []
    async with database.read() as db:
        if predicates:
            statement = servers.select_columns(FilteredServer).where(*clauses).order_by(*order)
            candidates = await rows.fetch_as(db, FilteredServer, statement)
        else:
            id_query = sa.select(TABLE.c.id).where(*clauses).order_by(*order)
            ids = await rows.fetch_values(db, id_query.limit(limit) if simple else id_query)
        if by_address:
            server_condition = servers.NICS.c.server_id.in_(sa.select(TABLE.c.id).where(*clauses))
            nic_columns = (servers.NICS.c.server_id, servers.NICS.c.addresses)
            nics = await rows.fetch_as(
                db, InterfaceAddresses, sa.select(*nic_columns).where(server_condition)
            )
    ids += [
        row["id"]
        async for row in iterate_cooperatively(candidates, FILTER_BATCH_SIZE)
        if all(predicate(row) for predicate in predicates)
    ]
    if by_address:
        matching_ids = await find_servers_by_address(nics, fields)
        ids = [server_id for server_id in ids if server_id in matching_ids]
    if marker is not None:
        if marker not in ids:
            raise bad_request(f"marker [{marker[:80]}] not found")
        ids = ids[ids.index(marker) + 1 :]
    selected = ids[:limit]
    async with database.read() as db:
        server_rows = await rows.fetch_as(
            db, row_type, servers.select_columns(row_type).where(TABLE.c.id.in_(selected))
        )
    by_id = {row["id"]: row for row in server_rows}
    return Page([by_id[name] for name in selected if name in by_id], 0 < limit == len(selected))
