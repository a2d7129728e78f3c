"""APIs for a server's metadata, tags and guest-generated password."""

from __future__ import annotations

from typing import Annotated, TypedDict

from computed.access import get_authorized_server, get_unlocked_server
from computed.api.base import Resource
from computed.api.paths import with_project_variants
from computed.db import servers
from computed.db.quotas import QUOTA
from computed.rules import API
from computed.schemas import TAG_CHARS, TAG_COUNT_MAX, MetaBody, MetadataBody, Tag
from computed.tables.server import ServerRow
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request
from core.api.metadata import Edit, Items, MetadataHandlers, MetadataRules
from core.api.route import Route
from core.api.validation import closed, length, validate
from core.json_types import JsonObject
from core.rpc.service_server import CALLER
from core.sql.database import Connection


@closed
class TagsBody(TypedDict):
    """The body that replaces a server's tags."""

    tags: Annotated[list[Tag], length(0, TAG_COUNT_MAX)]


class Metadata(Resource, MetadataHandlers):
    """Handlers for server metadata."""

    all_body, item_body = MetadataBody, MetaBody

    def routes(self) -> list[Route]:
        actions = ("index", "show", "create", "update_all", "update", "delete")
        rules = MetadataRules(*(f"{API}server-metadata:{action}" for action in actions))
        return with_project_variants(self.metadata_routes("/servers/{server_id}", rules))

    async def read(self, call: ApiRequest) -> Items:
        async with self._service.database.read() as db:
            return (await get_authorized_server(db, call))["metadata"]

    async def change(self, call: ApiRequest, edit: Edit) -> Items:
        async with self._service.database.write() as db:
            row = await get_unlocked_server(db, call)
            items = edit(row["metadata"])
            action = "delete" if call.route.method == "DELETE" else "update"
            # EC2 stores tags here, and can tag an instance in any state.
            if CALLER not in call.request.context:
                servers.check_state(row, f"{action}_server_metadata")
            await QUOTA.check_amount(db, row["project_id"], "metadata_items", len(items))
            await servers.update(db, self._service, row["id"], metadata=items)
        return items


class Tags(Resource):
    """Handlers for server tags (2.26)."""

    def routes(self) -> list[Route]:
        base_path, item_path = "/servers/{server_id}/tags", "/servers/{server_id}/tags/{tag}"
        rule, since = f"{API}os-server-tags", (2, 26)
        return with_project_variants(
            [
                Route("GET", base_path, f"{rule}:index", self.list, since=since),
                Route(
                    "PUT", base_path, f"{rule}:update_all", self.replace, 200, TagsBody, since=since
                ),
                Route("DELETE", base_path, f"{rule}:delete_all", self.clear, 204, since=since),
                Route("GET", item_path, f"{rule}:show", self.show, 204, since=since),
                Route("PUT", item_path, f"{rule}:update", self.add, 204, since=since),
                Route("DELETE", item_path, f"{rule}:delete", self.remove, 204, since=since),
            ]
        )

    async def list(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            return {"tags": (await get_authorized_server(db, call))["tags"]}

    async def _write(self, db: Connection, call: ApiRequest, tags: set[str]) -> None:
        if len(tags) > TAG_COUNT_MAX:
            raise bad_request(f"The number of tags exceeded the per-server limit {TAG_COUNT_MAX}")
        await servers.update(db, self._service, call.variables["server_id"], tags=sorted(tags))

    async def replace(self, call: ApiRequest) -> JsonObject:
        """Replace all tags."""
        tags = set(call.body_as(TagsBody)["tags"])
        async with self._database.write() as db:
            await get_authorized_server(db, call)
            await self._write(db, call, tags)
        return {"tags": sorted(tags)}

    async def clear(self, call: ApiRequest) -> None:
        """Remove all tags."""
        async with self._database.write() as db:
            await get_authorized_server(db, call)
            await self._write(db, call, set())

    async def show(self, call: ApiRequest) -> None:
        """Check that the server has a tag, or raise Fault 404."""
        async with self._database.read() as db:
            row = await get_authorized_server(db, call)
        self._require_tag(call, row)

    def _require_tag(self, call: ApiRequest, row: ServerRow) -> str:
        tag_name = call.variables["tag"]
        if tag_name not in row["tags"]:
            raise Fault(404, f"Server {row['id']} has no tag '{tag_name[:TAG_CHARS]}'")
        return tag_name

    async def add(self, call: ApiRequest) -> ApiResponse:
        """Add a tag."""
        tag_name = call.variables["tag"]
        validate(tag_name, Tag, "tag")
        async with self._database.write() as db:
            row = await get_authorized_server(db, call)
            if tag_name in row["tags"]:
                return ApiResponse(None, 204)
            await self._write(db, call, {*row["tags"], tag_name})
        location = call.url("v2.1", "servers", row["id"], "tags", tag_name)
        return ApiResponse(None, 201, (("Location", location),))

    async def remove(self, call: ApiRequest) -> None:
        """Remove a tag."""
        async with self._database.write() as db:
            row = await get_authorized_server(db, call)
            tag_name = self._require_tag(call, row)
            await self._write(db, call, set(row["tags"]) - {tag_name})


class Password(Resource):
    """Handlers for the password that a guest set and encrypted with the user's key."""

    def routes(self) -> list[Route]:
        base_path, rule = "/servers/{server_id}/os-server-password", f"{API}os-server-password"
        return with_project_variants(
            [
                Route("GET", base_path, f"{rule}:show", self.show),
                Route("DELETE", base_path, f"{rule}:clear", self.clear, 204),
            ]
        )

    async def show(self, call: ApiRequest) -> JsonObject:
        """Return the password as encrypted by the guest."""
        async with self._database.read() as db:
            return {"password": (await get_authorized_server(db, call))["password"] or ""}

    async def clear(self, call: ApiRequest) -> None:
        """Clear the stored password."""
        async with self._database.write() as db:
            row = await get_authorized_server(db, call)
            await servers.update(db, self._service, row["id"], password=None)
