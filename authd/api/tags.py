"""Keystone API for `/v3/projects/{project_id}/tags`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TypedDict

from authd.api import immutable
from authd.api.attributes import TagList
from authd.api.projects import policy_target
from authd.api.resource import Resource
from authd.resource import projects, tags
from authd.tables.project import ProjectRow
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import bad_request, not_found
from core.api.route import Route
from core.api.validation import closed
from core.json_types import JsonObject
from core.sql.database import Connection

NAME = re.compile(r"[^,/]{1,255}")


@closed
class _ReplaceBody(TypedDict):
    tags: TagList


class Tags(Resource):
    """Operations on the tags of projects."""

    def routes(self) -> list[Route]:
        path = "/v3/projects/{project_id}/tags"
        item_path = path + "/{value}"
        return [
            Route("GET", path, "identity:list_project_tags", self.list),
            Route("PUT", path, "identity:update_project_tags", self.replace, 200, _ReplaceBody),
            Route("DELETE", path, "identity:delete_project_tags", self.clear, 204),
            Route("GET", item_path, "identity:get_project_tag", self.check, 204),
            Route("HEAD", item_path, "identity:get_project_tag", self.check, 204),
            Route("PUT", item_path, "identity:create_project_tag", self.add, 201),
            Route("DELETE", item_path, "identity:delete_project_tag", self.remove, 204),
        ]

    async def _get(self, db: Connection, call: ApiRequest, *, change: bool = True) -> ProjectRow:
        row = await projects.get(db, call.variables["project_id"])
        call.allow(project=policy_target(row))
        if change:
            immutable.check_update("project", row, {})
        return row

    def _body(self, call: ApiRequest, names: Sequence[str]) -> JsonObject:
        self_url = call.url("v3", "projects", call.variables["project_id"], "tags")
        return {"tags": names, "links": {"self": self_url, "next": None, "previous": None}}

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the tags of a project."""
        async with self._database.read() as db:
            row = await self._get(db, call, change=False)
            return self._body(call, await tags.get_tags(db, row["id"]))

    async def replace(self, call: ApiRequest) -> JsonObject:
        """Replace all tags of a project."""
        async with self._database.write() as db:
            row = await self._get(db, call)
            await tags.replace(db, row["id"], call.body_as(_ReplaceBody)["tags"])
            return self._body(call, await tags.get_tags(db, row["id"]))

    async def clear(self, call: ApiRequest) -> None:
        """Remove all tags from a project."""
        async with self._database.write() as db:
            await tags.replace(db, (await self._get(db, call))["id"], [])

    async def check(self, call: ApiRequest) -> None:
        """Check that a project has a tag."""
        async with self._database.read() as db:
            row = await self._get(db, call, change=False)
            if call.variables["value"] not in await tags.get_tags(db, row["id"]):
                raise not_found("project tag", call.variables["value"])

    async def add(self, call: ApiRequest) -> ApiResponse:
        """Add a tag to a project."""
        value = call.variables["value"]
        async with self._database.write() as db:
            row = await self._get(db, call)
            if not NAME.fullmatch(value):
                raise bad_request(
                    "A tag must have 1 to 255 characters and must not contain a comma or slash."
                )
            await tags.replace(db, row["id"], [*await tags.get_tags(db, row["id"]), value])
        tag_url = call.url("v3", "projects", row["id"], "tags", value)
        return ApiResponse(None, 201, (("Location", tag_url),))

    async def remove(self, call: ApiRequest) -> None:
        """Remove a tag from a project."""
        async with self._database.write() as db:
            row = await self._get(db, call)
            await tags.remove(db, row["id"], call.variables["value"])
