"""Lookups, client tokens and paging, which applications and job runs share."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection
from typing import Any, TypeVar

import msgspec
import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request, conflict
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Table
from core.timestamps import SECOND_US
from ringstack.services.spark import tables
from ringstack.services.spark.rules import READ_SECRETS
from ringstack.services.spark.service import Service

R = TypeVar("R", tables.ApplicationRow, tables.RunRow)
PAGE_MAX = 50
HIDDEN = "******"
SECRET_MEMBERS = frozenset({"entryPointArguments", "sparkSubmitParameters", "properties"})


async def get_application(db: Connection, call: ApiRequest) -> tables.ApplicationRow:
    """Return the application in the request's path, or raise Fault 404."""
    application_id = call.variables["application_id"]
    row = await rows.by_id(db, tables.application, application_id)
    if row is None or row["project_id"] != call.identity.project_id:
        raise Fault(404, f"Application {application_id[:64]} does not exist.")
    return row


async def get_run(db: Connection, call: ApiRequest) -> tables.RunRow:
    """Return the job run in the request's path, or raise Fault 404."""
    parent, run_id = await get_application(db, call), call.variables["run_id"]
    row = await rows.by_id(db, tables.job_run, run_id)
    if row is None or row["application_id"] != parent["id"]:
        raise Fault(404, f"Job run {run_id[:64]} does not exist.")
    return row


def new_resource(
    service: Service, call: ApiRequest, body: JsonObject, arn_prefix: str, state: str
) -> tables.ResourceRow:
    """Return the shared columns of the resource that a request creates, without its settings."""
    resource_id, now_us = "00" + service.env.random_bytes(7).hex(), service.now_us()
    return {
        "id": resource_id,
        "project_id": call.identity.project_id,
        "arn": f"{arn_prefix}/{resource_id}",
        "state": state,
        "client_token": body["clientToken"],
        "request_digest": _digest(body),
        "settings": {},
        "tags": body.get("tags", {}),
        "created_us": now_us,
        "updated_us": now_us,
    }


def _digest(body: JsonObject) -> str:
    return hashlib.sha256(msgspec.json.encode(body, order="sorted")).hexdigest()


async def find_repeated(
    db: Connection, table: Table[R], body: JsonObject, scope: rows.Condition
) -> R | None:
    """Return the row that an earlier request with the same client token created, or None.

    Raises:
        Fault: 409 if that request had other parameters.
    """
    query = sa.select(table).where(scope, table.c.client_token == body["clientToken"])
    row = await rows.fetch_one(db, query)
    if row is not None and row["request_digest"] != _digest(body):
        raise conflict("The clientToken was already used for a request with other parameters.")
    return row


async def surplus_ids(
    db: Connection, table: Table[R], count_max: int, *conditions: rows.Condition
) -> list[str]:
    """Return the IDs of the matching rows, except for the `count_max` last updated ones."""
    query = sa.select(table.c.id).where(*conditions).order_by(table.c.updated_us.desc())
    return await rows.fetch_values(db, query.offset(count_max))


def page_size(call: ApiRequest) -> int:
    """Return the request's `maxResults`, or raise Fault 400."""
    text = call.query.get("maxResults") or str(PAGE_MAX)
    if not re.fullmatch("[0-9]{1,2}", text) or not 1 <= int(text) <= PAGE_MAX:
        raise bad_request(f"maxResults must be an integer from 1 to {PAGE_MAX}.")
    return int(text)


async def read_page(
    db: Connection,
    call: ApiRequest,
    table: Table[R],
    states: Collection[str],
    *conditions: rows.Condition,
) -> tuple[list[R], JsonObject]:
    """Return a page of rows, newest first, and the response's `nextToken` member if there are more.

    The token is a position, so it stays valid when the state of its row changes.
    """
    columns, limit = table.c, page_size(call)
    query = sa.select(table).where(*conditions)
    if selected := call.query.values("states"):
        if unknown := set(selected) - set(states):
            raise bad_request(f"{min(unknown)[:64]!r} is not a valid value of states.")
        query = query.where(columns.state.in_(selected))
    if (token := call.query.get("nextToken")) is not None:
        if not (position := re.fullmatch("([0-9]{1,18})-([0-9a-z]{1,64})", token)):
            raise bad_request("The nextToken is not valid.")
        is_tied = (columns.created_us == int(position[1])) & (columns.id < position[2])
        query = query.where((columns.created_us < int(position[1])) | is_tied)
    query = query.order_by(columns.created_us.desc(), columns.id.desc()).limit(limit + 1)
    page = await rows.fetch_all(db, query)
    if len(page) <= limit:
        return page, {}
    return page[:limit], {"nextToken": f"{page[limit - 1]['created_us']}-{page[limit - 1]['id']}"}


def pick(members: JsonObject, *names: str) -> JsonObject:
    """Return those of the given members that exist."""
    return {name: members[name] for name in names if name in members}


def visible_settings(call: ApiRequest, row: tables.ResourceRow) -> JsonObject:
    """Return a row's settings. A reader gets no arguments and no values of Spark settings."""
    settings: JsonObject = (
        row["settings"] if call.is_allowed(READ_SECRETS) else _masked(row["settings"])
    )
    return settings


def _masked(value: Any, *, is_secret: bool = False) -> Any:
    if isinstance(value, dict):
        return {
            name: _masked(member, is_secret=is_secret or name in SECRET_MEMBERS)
            for name, member in value.items()
        }
    if isinstance(value, list):
        return [_masked(item, is_secret=is_secret) for item in value]
    return HIDDEN if is_secret else value


def common_view(row: tables.ResourceRow) -> dict[str, Any]:
    """Return the members that every view of an application or job run has."""
    return {
        "arn": row["arn"],
        "state": row["state"],
        "createdAt": row["created_us"] / SECOND_US,
        "updatedAt": row["updated_us"] / SECOND_US,
    }
