"""Legacy image proxy API (`/images`), up to microversion 2.35."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any
from urllib.parse import quote, urlencode

from computed.access import caller_project
from computed.api import listing
from computed.api.base import Resource
from computed.api.paths import links, with_project_variants
from computed.api.proxies import LAST_PROXY_VERSION, ProxyClient, body_or_fault
from computed.rules import API
from computed.schemas import MetaBody, MetadataBody
from core.api.call import ApiRequest
from core.api.metadata import Edit, Items, MetadataHandlers, MetadataRules
from core.api.route import Route
from core.json_types import JsonObject
from core.sql.paging import Page

IMAGE_STATUSES = {
    "active": "ACTIVE",
    "queued": "SAVING",
    "saving": "SAVING",
    "importing": "SAVING",
    "deleted": "DELETED",
    "pending_delete": "DELETED",
}
GLANCE_STATUSES = {"ACTIVE": "active", "SAVING": "saving", "DELETED": "deleted"}
JSON_PATCH_TYPE = "application/openstack-images-v2.1-json-patch"


class ImageProxy(Resource, MetadataHandlers):
    """Handlers for the `/images` proxy API, whose metadata is the image's properties."""

    all_body, item_body = MetadataBody, MetaBody

    def routes(self) -> list[Route]:
        """Return the routes; the metadata routes are available up to microversion 2.38."""
        base_path, item_path, rule = "/images", "/images/{image_id}", f"{API}images"
        rules = MetadataRules(rule, rule, *[f"{API}image-metadata"] * 4)
        return with_project_variants(
            [
                Route("GET", base_path, rule, self.list),
                Route("GET", f"{base_path}/detail", rule, self.detail),
                Route("GET", item_path, rule, self.show),
                Route("DELETE", item_path, rule, self.delete, 204),
            ],
            until=LAST_PROXY_VERSION,
        ) + with_project_variants(self.metadata_routes(item_path, rules), until=(2, 38))

    def _authorized_client(self, call: ApiRequest) -> ProxyClient:
        call.allow(of={"project_id": caller_project(call)})
        return ProxyClient(self._service, call)

    async def _image(self, call: ApiRequest) -> JsonObject:
        image_id = call.variables["image_id"]
        path = f"/images/{quote(image_id, safe='')}"
        image = await self._authorized_client(call).image(
            "GET", path, label=f"Image {image_id[:80]}"
        )
        return dict(image)

    async def _images(self, call: ApiRequest) -> Sequence[JsonObject]:
        fields: list[tuple[str, str]] = []
        for name, value in call.query.fields:
            if name in {"name", "limit", "marker"}:
                fields.append((name, value))
            elif name == "status":
                fields.append(("status", GLANCE_STATUSES.get(value.upper(), value.lower())))
            elif name == "changes-since":
                fields.append(("updated_at", f"gte:{value}"))
            elif name == "type":
                fields.append(("image_type", value))
            elif name == "server":
                fields.append(("instance_uuid", value.rpartition("/")[2]))
            elif name in {"minRam", "minDisk"}:
                fields.append(({"minRam": "min_ram", "minDisk": "min_disk"}[name], value))
        listing.DIALECT.integer(call.query, "limit")
        response_body = await self._authorized_client(call).image(
            "GET", f"/images?{urlencode(fields)}"
        )
        return list(response_body["images"])

    def _render(self, call: ApiRequest, image: JsonObject) -> JsonObject:
        properties = {
            name: str(value)
            for name, value in image.items()
            if name not in BASE_ATTRIBUTES and value is not None
        }
        body: JsonObject = {
            "id": image["id"],
            "name": image.get("name"),
            "status": IMAGE_STATUSES.get(image["status"], "UNKNOWN"),
            "progress": {"active": 100, "saving": 50, "queued": 25}.get(image["status"], 0),
            "minRam": image.get("min_ram", 0),
            "minDisk": image.get("min_disk", 0),
            "metadata": properties,
            "created": image.get("created_at"),
            "updated": image.get("updated_at"),
            "OS-EXT-IMG-SIZE:size": image.get("size") or 0,
            "links": [
                *links(call, "images", image["id"]),
                {
                    "rel": "alternate",
                    "type": "application/vnd.openstack.image",
                    "href": call.url("images", image["id"]).replace("/compute/", "/image/v2/"),
                },
            ],
        }
        server_id = image.get("instance_uuid")
        if server_id:
            server_links = links(call, "servers", server_id)
            body["server"] = {"id": server_id, "links": server_links}
        return body

    async def list(self, call: ApiRequest) -> JsonObject:
        """List images with their names and links."""
        rendered = []
        for image in await self._images(call):
            full = self._render(call, image)
            rendered.append({name: full[name] for name in ("id", "name", "links")})
        return {"images": rendered} | self._next_link(call, rendered)

    async def detail(self, call: ApiRequest) -> JsonObject:
        """List images with all fields."""
        rendered = [self._render(call, image) for image in await self._images(call)]
        return {"images": rendered} | self._next_link(call, rendered)

    def _next_link(self, call: ApiRequest, rendered: Any) -> JsonObject:
        limit = listing.DIALECT.integer(call.query, "limit")
        page = Page(rendered, bool(limit) and len(rendered) == limit)
        return listing.next_link(call, "images_links", page)

    async def show(self, call: ApiRequest) -> JsonObject:
        return {"image": self._render(call, await self._image(call))}

    async def delete(self, call: ApiRequest) -> None:
        image_id = call.variables["image_id"]
        path = f"/images/{quote(image_id, safe='')}"
        await self._authorized_client(call).image("DELETE", path, label=f"Image {image_id[:80]}")

    async def read(self, call: ApiRequest) -> Items:
        items: Items = self._render(call, await self._image(call))["metadata"]
        return items

    async def change(self, call: ApiRequest, edit: Edit) -> Items:
        before = await self.read(call)
        after = edit(before)
        changes: list[JsonObject] = []
        for name in sorted(before.keys() | after.keys()):
            pointer = "/" + name.replace("~", "~0").replace("/", "~1")
            if name not in after:
                changes.append({"op": "remove", "path": pointer})
            elif name not in before:
                changes.append({"op": "add", "path": pointer, "value": after[name]})
            elif before[name] != after[name]:
                changes.append({"op": "replace", "path": pointer, "value": after[name]})
        if changes:
            path = f"/image/v2/images/{quote(call.variables['image_id'], safe='')}"
            status, response_body = await self._service.apps.request(
                call, "PATCH", path, changes, content_type=JSON_PATCH_TYPE
            )
            body_or_fault(status, response_body, "Image")
        return after


BASE_ATTRIBUTES = frozenset(
    {"id", "status", "name", "disk_format", "container_format", "size", "virtual_size"}
    | {"min_disk", "min_ram", "checksum", "file", "schema", "self", "owner", "visibility"}
    | {"tags", "created_at", "updated_at", "protected", "os_hash_algo", "os_hash_value"}
    | {"os_hidden", "locations", "direct_url", "stores"}
)
