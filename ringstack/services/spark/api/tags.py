"""The tags of applications and job runs."""

from __future__ import annotations

from typing import Any

from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Table
from ringstack.services.spark.api import bodies
from ringstack.services.spark.service import Service
from ringstack.services.spark.tables import ResourceRow, application, job_run


async def show(service: Service, call: ApiRequest) -> JsonObject:
    """Handle ListTagsForResource."""
    async with service.database.read() as db:
        _, row = await _resource(db, call)
    return {"tags": row["tags"]}


async def add(service: Service, call: ApiRequest) -> JsonObject:
    """Handle TagResource."""
    added = bodies.body_of(call, bodies.TagResource)["tags"]
    async with service.database.write() as db:
        table, row = await _resource(db, call)
        if len(tags := row["tags"] | added) > bodies.TAGS_MAX:
            raise bad_request(f"A resource can have at most {bodies.TAGS_MAX} tags.")
        await rows.update(db, table, row["id"], {"tags": tags})
    return {}


async def remove(service: Service, call: ApiRequest) -> JsonObject:
    """Handle UntagResource."""
    if not (keys := call.query.values("tagKeys")):
        raise bad_request("The parameter tagKeys is required.")
    async with service.database.write() as db:
        table, row = await _resource(db, call)
        tags = {key: value for key, value in row["tags"].items() if key not in keys}
        await rows.update(db, table, row["id"], {"tags": tags})
    return {}


async def _resource(db: Connection, call: ApiRequest) -> tuple[Table[Any], ResourceRow]:
    arn = call.variables["arn"]
    table: Table[Any] = job_run if "/jobruns/" in arn else application
    row = await rows.by_id(db, table, arn.rpartition("/")[2])
    if row is None or (row["arn"], row["project_id"]) != (arn, call.identity.project_id):
        raise Fault(404, f"Resource {arn[:200]} does not exist.")
    return table, row
