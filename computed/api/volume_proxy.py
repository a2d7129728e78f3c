"""Legacy block storage proxy APIs (`/os-volumes`, `/os-snapshots`), up to 2.35."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Required, TypedDict
from urllib.parse import quote, urlencode

from computed.access import caller_project
from computed.api import listing
from computed.api.base import Resource
from computed.api.paths import with_project_variants
from computed.api.proxies import LAST_PROXY_VERSION
from computed.fault import error_message
from computed.schemas import NonEmptyText, PositiveInteger
from core.api.call import ApiRequest
from core.api.fault import Fault
from core.api.fields import ShortText
from core.api.route import Route
from core.api.validation import closed, wrapped
from core.json_types import JsonObject
from core.sql.paging import slice_page

API = "os_compute_api:os-volumes"


@closed
class NewVolume(TypedDict, total=False):
    """The attributes of a new volume."""

    size: Required[PositiveInteger]
    display_name: ShortText | None
    display_description: str | None
    volume_type: str | None
    metadata: JsonObject | None
    availability_zone: str | None
    snapshot_id: str | None


@closed
class NewSnapshot(TypedDict, total=False):
    """The attributes of a new snapshot."""

    volume_id: Required[NonEmptyText]
    display_name: ShortText | None
    display_description: str | None
    force: bool | str


CREATE_VOLUME_BODY = wrapped("volume", NewVolume)
CREATE_SNAPSHOT_BODY = wrapped("snapshot", NewSnapshot)


def render_volume(volume: JsonObject) -> JsonObject:
    """Convert a Block Storage volume to the Compute API format. This function is pure."""
    attached = [
        {
            "id": attachment["volume_id"],
            "volumeId": attachment["volume_id"],
            "serverId": attachment["server_id"],
            "device": attachment["device"],
        }
        for attachment in volume.get("attachments") or ()
    ]
    return {
        "id": volume["id"],
        "status": volume["status"],
        "size": volume["size"],
        "availabilityZone": volume.get("availability_zone"),
        "createdAt": volume.get("created_at"),
        "attachments": attached or [{}],
        "displayName": volume.get("name"),
        "displayDescription": volume.get("description"),
        "volumeType": volume.get("volume_type"),
        "snapshotId": volume.get("snapshot_id"),
        "metadata": volume.get("metadata") or {},
    }


def render_snapshot(snapshot: JsonObject) -> JsonObject:
    """Convert a Block Storage snapshot to the Compute API format. This function is pure."""
    return {
        "id": snapshot["id"],
        "volumeId": snapshot["volume_id"],
        "status": snapshot["status"],
        "size": snapshot["size"],
        "createdAt": snapshot.get("created_at"),
        "displayName": snapshot.get("name"),
        "displayDescription": snapshot.get("description"),
    }


class VolumeProxy(Resource):
    """Handlers that forward volume and snapshot requests to the Block Storage API."""

    def routes(self) -> list[Route]:
        volumes_path, snapshots_path = "/os-volumes", "/os-snapshots"
        snapshot_rule = f"{API}:snapshots"
        return with_project_variants(
            [
                Route("GET", volumes_path, f"{API}:list", self.list_volumes),
                Route("GET", f"{volumes_path}/detail", f"{API}:detail", self.list_volumes),
                Route("POST", volumes_path, f"{API}:create", self.create, 200, CREATE_VOLUME_BODY),
                Route("GET", f"{volumes_path}/{{name}}", f"{API}:show", self.show_volume),
                Route("DELETE", f"{volumes_path}/{{name}}", f"{API}:delete", self.delete, 202),
                Route("GET", snapshots_path, f"{snapshot_rule}:list", self.list_snapshots),
                Route(
                    "GET",
                    f"{snapshots_path}/detail",
                    f"{snapshot_rule}:detail",
                    self.list_snapshots,
                ),
                Route(
                    "POST",
                    snapshots_path,
                    f"{snapshot_rule}:create",
                    self.create_snapshot,
                    200,
                    CREATE_SNAPSHOT_BODY,
                ),
                Route(
                    "GET", f"{snapshots_path}/{{name}}", f"{snapshot_rule}:show", self.show_snapshot
                ),
                Route(
                    "DELETE",
                    f"{snapshots_path}/{{name}}",
                    f"{snapshot_rule}:delete",
                    self.delete_snapshot,
                    202,
                ),
            ],
            until=LAST_PROXY_VERSION,
        )

    async def _forward(self, call: ApiRequest, method: str, path: str, body: Any = None) -> Any:
        call.allow(of={"project_id": caller_project(call)})
        status, response_body = await self._service.apps.request(
            call, method, f"/volume/v3{path}", body
        )
        if status < 300:
            return response_body
        if status == 413:
            raise Fault(403, error_message(response_body))
        raise Fault(
            status if status in {400, 401, 403, 404, 409} else 500, error_message(response_body)
        )

    def _page(self, call: ApiRequest, items: Sequence[Any]) -> list[Any]:
        return slice_page(items, listing.offset_request(call), str).rows

    async def list_volumes(self, call: ApiRequest) -> JsonObject:
        """List volumes."""
        request = listing.offset_request(call)
        limit, offset = request.limit, request.offset
        query = urlencode({"limit": limit, "offset": offset})
        response_body = await self._forward(call, "GET", f"/volumes/detail?{query}")
        return {"volumes": [render_volume(volume) for volume in response_body["volumes"]]}

    async def show_volume(self, call: ApiRequest) -> JsonObject:
        """Show a volume."""
        path = f"/volumes/{quote(call.variables['name'], safe='')}"
        return {"volume": render_volume((await self._forward(call, "GET", path))["volume"])}

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create a volume."""
        fields = call.body_as(NewVolume)
        body: JsonObject = {
            "size": fields["size"],
            "name": fields.get("display_name"),
            "description": fields.get("display_description"),
            "metadata": fields.get("metadata") or {},
        }
        for name in ("volume_type", "availability_zone", "snapshot_id"):
            if fields.get(name):
                body[name] = fields[name]
        response_body = await self._forward(call, "POST", "/volumes", {"volume": body})
        return {"volume": render_volume(response_body["volume"])}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a volume."""
        await self._forward(call, "DELETE", f"/volumes/{quote(call.variables['name'], safe='')}")

    async def list_snapshots(self, call: ApiRequest) -> JsonObject:
        """List snapshots."""
        response_body = await self._forward(call, "GET", "/snapshots/detail")
        return {
            "snapshots": [
                render_snapshot(snapshot)
                for snapshot in self._page(call, response_body["snapshots"])
            ]
        }

    async def show_snapshot(self, call: ApiRequest) -> JsonObject:
        """Show a snapshot."""
        path = f"/snapshots/{quote(call.variables['name'], safe='')}"
        return {"snapshot": render_snapshot((await self._forward(call, "GET", path))["snapshot"])}

    async def create_snapshot(self, call: ApiRequest) -> JsonObject:
        fields = call.body_as(NewSnapshot)
        body = {
            "volume_id": fields["volume_id"],
            "name": fields.get("display_name"),
            "description": fields.get("display_description"),
            "force": fields.get("force", False),
        }
        response_body = await self._forward(call, "POST", "/snapshots", {"snapshot": body})
        return {"snapshot": render_snapshot(response_body["snapshot"])}

    async def delete_snapshot(self, call: ApiRequest) -> None:
        """Delete a snapshot."""
        await self._forward(call, "DELETE", f"/snapshots/{quote(call.variables['name'], safe='')}")
