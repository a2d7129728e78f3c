"""The tag APIs: `/{collection}/{id}/tags` and `/{collection}/{id}/tags/{tag}`."""

from __future__ import annotations

from typing import Any

from core.api.call import ApiRequest
from core.api.route import Route
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from networkd.api.attributes import TAGS_MAX, TagList, parse_value
from networkd.api.resource import Resource, check_revision, touch
from networkd.fault import NetworkFault, bad_request, malformed
from networkd.fields import LongLine
from networkd.service import Service
from networkd.tables.metadata import StandardRow


class Tags:
    """Request handlers for the tags of one resource type.

    The path is also served with underscores, which some clients use.
    """

    def __init__(self, service: Service, resource: Resource[Any, Any]) -> None:
        self._service = service
        self._resource = resource

    def routes(self) -> list[Route]:
        """Return the tag routes."""
        suffix = self._resource.rule_suffix
        tag_routes = []
        for path in dict.fromkeys((self._resource.path, self._resource.path.replace("-", "_"))):
            tags_path, tag_path = f"{path}/{{id}}/tags", f"{path}/{{id}}/tags/{{tag}}"
            tag_routes += [
                Route("GET", tags_path, f"get_{suffix}:tags", self.list),
                Route("PUT", tags_path, f"update_{suffix}:tags", self.replace, 200, JsonObject),
                Route("POST", tags_path, f"create_{suffix}:tags", self.extend, 200, JsonObject),
                Route("DELETE", tags_path, f"delete_{suffix}:tags", self.clear, 204),
                Route("GET", tag_path, f"get_{suffix}:tags", self.check, 204),
                Route("PUT", tag_path, f"create_{suffix}:tags", self.add, 201),
                Route("DELETE", tag_path, f"delete_{suffix}:tags", self.remove, 204),
            ]
        return tag_routes

    async def _put(
        self, db: Connection, call: ApiRequest, row: StandardRow, tags: list[str]
    ) -> None:
        check_revision(call, row)
        if len(tags) > TAGS_MAX:
            raise bad_request(f"The number of tags exceeds the maximum of {TAGS_MAX}.")
        await rows.update(db, self._resource.table, row["id"], {"tags": tags})
        await touch(db, self._service, self._resource.table, row["id"])

    def _parse_body(self, call: ApiRequest) -> list[str]:
        if set(call.body) != {"tags"}:
            raise malformed("Invalid tags body")
        return parse_value(call.body["tags"], TagList, "tags")

    def _tag_from_path(self, call: ApiRequest) -> str:
        return parse_value(call.variables["tag"], LongLine, "tag")

    def _tag_not_found(self, tag: str) -> NetworkFault:
        return NetworkFault(404, "TagNotFound", f"Tag {tag[:80]} could not be found.")

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the tags of a resource."""
        async with self._service.database.read() as db:
            return {"tags": (await self._resource.get_authorized(db, call))["tags"]}

    async def replace(self, call: ApiRequest) -> JsonObject:
        """Replace all tags of a resource."""
        tags = self._parse_body(call)
        async with self._service.database.write() as db:
            await self._put(db, call, await self._resource.get_authorized(db, call), tags)
        return {"tags": tags}

    async def extend(self, call: ApiRequest) -> JsonObject:
        """Add several tags to a resource."""
        tags = self._parse_body(call)
        async with self._service.database.write() as db:
            row = await self._resource.get_authorized(db, call)
            merged = sorted({*row["tags"], *tags})
            await self._put(db, call, row, merged)
        return {"tags": merged}

    async def clear(self, call: ApiRequest) -> None:
        """Remove all tags from a resource."""
        async with self._service.database.write() as db:
            await self._put(db, call, await self._resource.get_authorized(db, call), [])

    async def check(self, call: ApiRequest) -> None:
        """Raise a 404 fault unless the resource has the tag."""
        async with self._service.database.read() as db:
            row = await self._resource.get_authorized(db, call)
        if call.variables["tag"] not in row["tags"]:
            raise self._tag_not_found(call.variables["tag"])

    async def add(self, call: ApiRequest) -> None:
        """Add one tag to a resource."""
        tag = self._tag_from_path(call)
        async with self._service.database.write() as db:
            row = await self._resource.get_authorized(db, call)
            if tag not in row["tags"]:
                await self._put(db, call, row, sorted([*row["tags"], tag]))

    async def remove(self, call: ApiRequest) -> None:
        """Remove one tag from a resource."""
        tag = call.variables["tag"]
        async with self._service.database.write() as db:
            row = await self._resource.get_authorized(db, call)
            if tag not in row["tags"]:
                raise self._tag_not_found(tag)
            await self._put(
                db, call, row, [existing for existing in row["tags"] if existing != tag]
            )
