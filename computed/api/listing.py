"""Pagination, sorting and server filters for Compute API lists.

Handles `limit`, `marker`, `sort_key`, `sort_dir` and the link to the next page.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal, TypedDict

import sqlalchemy as sa

from computed import states
from computed.api.regex_filter import Pattern
from computed.db import servers
from core.api import fields as core_fields
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.microversion import Version
from core.api.paging import Dialect, by_name, page_url
from core.api.query import TAG_FILTERS, matches_tags
from core.api.route import ANY_VERSION
from core.api.visibility import is_admin
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection, Database
from core.sql.paging import Page, PageRequest, RowFilter, SortKey, fetch_page
from core.sql.table import R
from core.timestamps import SECOND_US, parse_query_time

DIALECT = Dialect(
    has_sort=False,
    unknown_marker=lambda marker: bad_request(f"marker [{marker}] not found"),
    invalid_number="Invalid input for query parameters {name}. Value: {value}.",
    invalid_sort_key="Invalid input for query parameters sort_key. Value: {key}.",
    invalid_direction="Invalid input for query parameters sort_dir. Value: {direction}.",
)
TABLE = servers.TABLE
SORT_COLUMNS = by_name(
    TABLE.c.availability_zone,
    TABLE.c.config_drive,
    TABLE.c.host,
    TABLE.c.hostname,
    TABLE.c.key_name,
    TABLE.c.launch_index,
    TABLE.c.locked,
    TABLE.c.locked_by,
    TABLE.c.progress,
    TABLE.c.project_id,
    TABLE.c.task_state,
    TABLE.c.user_id,
    TABLE.c.vm_state,
    access_ip_v4=TABLE.c.access_ipv4,
    access_ip_v6=TABLE.c.access_ipv6,
    auto_disk_config=TABLE.c.disk_config,
    created_at=TABLE.c.created_us,
    display_description=TABLE.c.description,
    display_name=TABLE.c.name,
    image_ref=TABLE.c.image_id,
    instance_type_id=TABLE.c.flavor_id,
    launched_at=TABLE.c.launched_us,
    node=TABLE.c.host,
    power_state=TABLE.c.observed_power,
    root_device_name=TABLE.c.root_device,
    terminated_at=TABLE.c.terminated_us,
    updated_at=TABLE.c.updated_us,
    uuid=TABLE.c.id,
)
ADMIN_SORT_KEYS = frozenset({"host", "node"})
EXACT_FILTERS = by_name(
    TABLE.c.reservation_id,
    TABLE.c.host,
    TABLE.c.availability_zone,
    TABLE.c.key_name,
    TABLE.c.vm_state,
    TABLE.c.task_state,
    TABLE.c.user_id,
    TABLE.c.project_id,
    TABLE.c.launch_index,
    TABLE.c.hostname,
    TABLE.c.progress,
    uuid=TABLE.c.id,
    image=TABLE.c.image_id,
    image_ref=TABLE.c.image_id,
    flavor=TABLE.c.flavor_id,
    node=TABLE.c.host,
    tenant_id=TABLE.c.project_id,
)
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


def page_request(call: ApiRequest, *order: SortKey, since: Version = ANY_VERSION) -> PageRequest:
    """Parse `limit` and `marker`. Before the microversion `since`, all rows are listed."""
    return DIALECT.page(call.query, *order) if call.microversion >= since else PageRequest(order)


def offset_request(call: ApiRequest, *order: SortKey) -> PageRequest:
    """Parse `limit` and `offset`, for the older lists that have no marker."""
    offset = DIALECT.integer(call.query, "offset") or 0
    return DIALECT.page(call.query, *order)._replace(marker=None, offset=offset)


def next_link(call: ApiRequest, name: str, page: Page[R], key: str = "id") -> JsonObject:
    """Return the link to the next page if this page is full, or an empty dict.

    A page is full when it reaches the requested limit or the maximum page size.
    """
    if not page.is_full:
        return {}
    path = call.request.path.partition("/v2.1")[2]
    href = page_url(f"{call.base}/v2.1{path}", call.query, page.rows[-1][key])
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
            is_number = name in {"launch_index", "progress"}
            clauses.append((sa.cast(column, sa.Text) if is_number else column).in_(values))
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
    last_values = {name: values[-1] for name, values in fields.items()}
    clauses += status_condition(call, fields)
    return clauses + change_time_conditions(TABLE.c.updated_us, last_values)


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


def server_filter(fields: dict[str, list[str]]) -> RowFilter[FilteredServer] | None:
    """Return the pattern, tag and address filters, which SQL cannot apply, or None if unused."""
    texts = {name: Pattern(fields[name][-1]) for name in REGEX_FILTERS if name in fields}
    ips = {name: Pattern(fields[name][-1]) for name in ADDRESS_FILTERS if name in fields}
    tags = {name: set(fields[name][-1].split(",")) for name in TAG_FILTERS if name in fields}
    addresses: dict[str, list[str]] = {}

    async def read_addresses(db: Connection, batch: list[FilteredServer]) -> None:
        addresses.clear()
        for nic in await rows.filter_in(db, servers.NICS, "server_id", (s["id"] for s in batch)):
            addresses.setdefault(nic["server_id"], []).extend(a["addr"] for a in nic["addresses"])

    def matches_address(address: str) -> bool:
        pattern = ips.get("ip6" if ":" in address else "ip")
        return pattern is not None and pattern.search(address)

    def accepts(row: FilteredServer) -> bool:
        return (
            all(pattern.search(row[REGEX_FILTERS[name]] or "") for name, pattern in texts.items())
            and matches_tags(row["tags"], tags)
            and (not ips or any(map(matches_address, addresses.get(row["id"], ()))))
        )

    return RowFilter(accepts, read_addresses if ips else None) if texts or ips or tags else None


async def list_servers(
    database: Database, call: ApiRequest, row_type: type[R], *where: sa.ColumnElement[bool]
) -> Page[R]:
    """Return the requested page of servers, with the columns that are the keys of `row_type`.

    Raises:
        Fault: 400 for an invalid parameter, or 403 for a sort key that is only for administrators.
    """
    fields = allowed_filters(call)
    row_filter = server_filter(fields)
    where += (*deletion_conditions(call, fields), *filter_conditions(call, fields))
    request = DIALECT.sorted_page(call.query, SORT_COLUMNS, TABLE.c.number, TABLE.c.id)
    for key in map(str.strip, call.query.values("sort_key")):
        if key in ADMIN_SORT_KEYS and not is_admin(call):
            raise Fault(403, f"Only administrators may use sort key {key}.")
    statement = rows.select_as(TABLE, row_type)
    if row_filter is None:
        return await fetch_page(database, statement.where(*where), request)
    # A search may test every server, so it reads only the few columns that the filter needs.
    candidates = rows.select_as(TABLE, FilteredServer).where(*where)
    matches = await fetch_page(database, candidates, request, row_filter)
    selected = statement.where(TABLE.c.id.in_([row["id"] for row in matches.rows]))
    page = await fetch_page(database, selected, PageRequest(request.order))
    return page._replace(is_full=matches.is_full and bool(page.rows))
