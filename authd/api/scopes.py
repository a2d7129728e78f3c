"""Listing of the projects and domains to which the caller may scope a token."""

from __future__ import annotations

from authd.api import domains, projects
from authd.assignment.available_scopes import list_available
from authd.resource import tags
from core.api.call import ApiRequest
from core.api.listing import collection
from core.json_types import JsonObject
from core.sql.database import Database


async def list_scopes(database: Database, kind: str, call: ApiRequest) -> JsonObject:
    """List the enabled projects or domains (per `kind`) on which the caller has a role."""
    identity = call.identity
    group_ids = identity.federation[2] if identity.federation else ()
    async with database.read() as db:
        available = await list_available(db, identity.user_id, kind, group_ids)
        tagged = await tags.with_tags(db, [row for row in available if row["enabled"]])
    render = projects.render_tagged if kind == "project" else domains.render_tagged
    return collection(call, f"{kind}s", tagged, render)
