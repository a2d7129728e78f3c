"""The errors, paging and resource lookup that the routes of the Database API share."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import wraps
from inspect import unwrap
from typing import Any

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.error_formats import NOVA_FAULT_NAMES, json_error
from core.api.fault import Fault, forbidden
from core.api.paging import Dialect, page_url
from core.api.route import Route
from core.api.validation import InvalidField
from core.api.visibility import Owned, get_visible
from core.errors import Conflict, Forbidden, NotFound, OverQuota
from core.http.server import Response
from core.json_types import JsonObject
from core.observability.request_scope import PARENT
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import Page, SortKey, fetch_page, slice_page
from core.sql.rows import Condition
from core.sql.table import Table
from ringstack.services.database.lifecycle import health, plan
from ringstack.services.database.lifecycle.instances import read_replica_set
from ringstack.services.database.service import Service

ROOT = "v1.0"
DIALECT = Dialect()
FAULT_NAMES = NOVA_FAULT_NAMES | {409: "conflict", 422: "unprocessableEntity"}
APPLY_WAIT_S, APPLY_POLL_S = 10, 0.2
STATUSES = {NotFound: 404, Forbidden: 403, Conflict: 422}


def error_response(fault: Fault) -> Response:
    """Return a response with Trove's error body."""
    prefix = "Validation error: " if isinstance(fault, InvalidField) else ""
    detail = {"code": fault.status, "message": prefix + fault.message}
    return json_error(fault, {FAULT_NAMES.get(fault.status, "instanceFault"): detail})


def with_trove_statuses(route: Route) -> Route:
    """Return a route that requires a project and responds to `core.errors` as Trove does."""

    @wraps(unwrap(route.handler))
    async def handler(call: ApiRequest) -> Any:
        if not call.identity.project_id:
            raise forbidden("The Database API requires a project-scoped token.")
        try:
            return await route.handler(call)
        except OverQuota as error:
            names = sorted(exceeded.resource for exceeded in (error, *error.others))
            raise Fault(413, f"Quota exceeded for resources: {names}.") from None
        except (NotFound, Forbidden, Conflict) as error:
            status = next(code for kind, code in STATUSES.items() if isinstance(error, kind))
            raise Fault(status, error.message) from None

    return route._replace(handler=handler)


@contextmanager
def rejecting(status: int = 400) -> Iterator[None]:
    """Convert the ValueError of a check in `database.datastores` to a Fault."""
    try:
        yield
    except ValueError as error:
        raise Fault(status, str(error)) from None


async def wait_for_agents(service: Service, call: ApiRequest, instance_ids: Sequence[str]) -> None:
    """Wait briefly until committed changes are in effect, because clients connect right away.

    An in-process caller may hold the write transaction, so its requests do not wait.
    """
    if PARENT in call.request.context:
        return
    pending = list(instance_ids)
    for _ in range(round(APPLY_WAIT_S / APPLY_POLL_S)):  # A slow agent applies the change later.
        while pending and not await _is_applying(service, pending[-1]):
            pending.pop()
        if not pending:
            return
        await asyncio.sleep(APPLY_POLL_S)


async def _is_applying(service: Service, instance_id: str) -> bool:
    async with service.database.read() as db:
        members = await read_replica_set(db, service, instance_id)
    member = members.get(instance_id)
    if member is None or not health.is_reporting(member.guest, service.now_us()):
        return False
    return not plan.is_applied(member, members)


def missing(resource_id: str) -> Fault:
    """Return the fault for a resource that does not exist or is not visible."""
    return Fault(404, f"Resource {resource_id[:80]} cannot be found.")


async def authorized(
    db: Connection, call: ApiRequest, table: Table[Owned], row_id: str | None = None
) -> Owned:
    """Return a visible row, by default the path's `id`, after enforcing the route's rule on it."""
    row_id = call.variables["id"] if row_id is None else row_id
    row = await get_visible(db, call, table, row_id, missing)
    call.allow(of={"project_id": row["project_id"]})
    return row


async def in_project(db: Connection, table: Table[Owned], row_id: str, project_id: str) -> Owned:
    """Return a row that a request body refers to. Not even an administrator may mix projects."""
    row = await rows.by_id(db, table, row_id)
    if row is None or row["project_id"] != project_id:
        raise missing(row_id)
    return row


def links(call: ApiRequest, *segments: str) -> list[JsonObject]:
    """Return the `self` and `bookmark` links of a resource."""
    return [
        {"rel": "self", "href": call.url(ROOT, call.identity.project_id, *segments)},
        {"rel": "bookmark", "href": call.url(*segments)},
    ]


async def list_rows(
    db: Connection,
    call: ApiRequest,
    key: str,
    table: Table[Owned],
    *conditions: Condition,
    view: Callable[[list[Owned]], Awaitable[list[JsonObject]]],
) -> JsonObject:
    """Return the response with one page of a table's rows, newest first."""
    order = SortKey(table.c.created_us, descending=True), SortKey(table.c.id, descending=True)
    statement = sa.select(table).where(*conditions)
    page = await fetch_page(db, statement, DIALECT.page(call.query, *order))
    return _listing(call, key, await view(page.rows), page, "id")


def list_by_name(call: ApiRequest, key: str, views: Sequence[JsonObject]) -> JsonObject:
    """Return the response with one page of `views`, whose marker is a name."""
    ordered = sorted(views, key=lambda view: view["name"])
    page = slice_page(ordered, DIALECT.page(call.query), lambda view: view["name"])
    return _listing(call, key, page.rows, page, "name")


def _listing(
    call: ApiRequest, key: str, views: list[JsonObject], page: Page[Any], marker: str
) -> JsonObject:
    if not (page.has_more and views):
        return {key: views}
    url = call.url(call.request.path.split("/", 2)[2])
    next_link = [{"rel": "next", "href": page_url(url, call.query, views[-1][marker])}]
    return {key: views, "links": next_link, f"{key}_links": next_link}  # Gophercloud's key.
