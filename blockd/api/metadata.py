"""The `/volumes/{id}/metadata` and `/snapshots/{id}/metadata` APIs.

Both resource types share the same handlers.
"""

from __future__ import annotations

from typing import Generic, NamedTuple, TypedDict, TypeVar

from blockd.access import OwnedRow, get_authorized_row
from blockd.api.paths import with_project_variants
from blockd.db import snapshots, volumes
from blockd.schemas import Metadata, MetadataBody
from blockd.service import Service
from blockd.tables.snapshot import SnapshotRow
from blockd.tables.volume import VolumeRow
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.route import Route
from core.api.validation import closed, validate
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Table


@closed
class ItemBody(TypedDict):
    """A request that sets one metadata item."""

    meta: Metadata


class RowWithMetadata(OwnedRow):
    """The columns that volumes and snapshots share."""

    metadata: dict[str, str]


M = TypeVar("M", bound=RowWithMetadata)


class MetadataResource(NamedTuple, Generic[M]):
    """A resource type that has metadata, with its table and policy rule names."""

    plural: str
    display_name: str
    table: Table[M]
    get: str
    create: str
    update: str
    delete: str


VOLUMES = MetadataResource(
    "volumes",
    "Volume",
    volumes.TABLE,
    "volume:get_volume_metadata",
    "volume:create_volume_metadata",
    "volume:update_volume_metadata",
    "volume:delete_volume_metadata",
)
SNAPSHOTS = MetadataResource(
    "snapshots",
    "Snapshot",
    snapshots.TABLE,
    "volume:get_snapshot_metadata",
    "volume:update_snapshot_metadata",
    "volume:update_snapshot_metadata",
    "volume:delete_snapshot_metadata",
)


class MetadataHandlers(Generic[M]):
    """Handlers for the metadata of one resource type."""

    def __init__(self, service: Service, resource: MetadataResource[M]) -> None:
        self._service = service
        self._database = service.database
        self._resource = resource

    def routes(self) -> list[Route]:
        resource = self._resource
        collection_path = f"/{resource.plural}/{{owner_id}}/metadata"
        item_path = f"{collection_path}/{{key}}"
        return with_project_variants(
            [
                Route("GET", collection_path, resource.get, self.list),
                Route("POST", collection_path, resource.create, self.add, 200, MetadataBody),
                Route("PUT", collection_path, resource.update, self.replace, 200, MetadataBody),
                Route("GET", item_path, resource.get, self.show),
                Route("PUT", item_path, resource.update, self.set, 200, ItemBody),
                Route("DELETE", item_path, resource.delete, self.remove, 200),
            ]
        )

    async def _row(self, db: Connection, call: ApiRequest) -> M:
        owner_id = call.variables["owner_id"]
        return await get_authorized_row(
            db, call, self._resource.table, owner_id, self._resource.display_name
        )

    async def _write(self, db: Connection, row: M, new: dict[str, str]) -> None:
        validate(new, Metadata, "metadata")
        changes = {"metadata": new, "updated_us": self._service.now_us()}
        await rows.update(db, self._resource.table, row["id"], changes)

    async def list(self, call: ApiRequest) -> JsonObject:
        """Show all metadata."""
        async with self._database.read() as db:
            return {"metadata": (await self._row(db, call))["metadata"]}

    async def add(self, call: ApiRequest) -> JsonObject:
        """Add or overwrite metadata items."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            new = {**row["metadata"], **call.body_as(MetadataBody)["metadata"]}
            await self._write(db, row, new)
        return {"metadata": new}

    async def replace(self, call: ApiRequest) -> JsonObject:
        """Replace all metadata."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            await self._write(db, row, call.body_as(MetadataBody)["metadata"])
        return {"metadata": call.body_as(MetadataBody)["metadata"]}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show one metadata item."""
        key = call.variables["key"]
        async with self._database.read() as db:
            row = await self._row(db, call)
        if key not in row["metadata"]:
            raise Fault(404, f"Metadata item {key[:80]} was not found.")
        return {"meta": {key: row["metadata"][key]}}

    async def set(self, call: ApiRequest) -> JsonObject:
        """Set one metadata item."""
        new_item, key = call.body_as(ItemBody)["meta"], call.variables["key"]
        if list(new_item) != [key]:
            raise bad_request("Request body and URI mismatch")
        async with self._database.write() as db:
            row = await self._row(db, call)
            await self._write(db, row, {**row["metadata"], **new_item})
        return {"meta": new_item}

    async def remove(self, call: ApiRequest) -> None:
        """Delete one metadata item."""
        key = call.variables["key"]
        async with self._database.write() as db:
            row = await self._row(db, call)
            if key not in row["metadata"]:
                raise Fault(404, f"Metadata item {key[:80]} was not found.")
            remaining = {name: value for name, value in row["metadata"].items() if name != key}
            await self._write(db, row, remaining)


def volume_metadata(service: Service) -> MetadataHandlers[VolumeRow]:
    """Create the metadata handlers for volumes."""
    return MetadataHandlers(service, VOLUMES)


def snapshot_metadata(service: Service) -> MetadataHandlers[SnapshotRow]:
    """Create the metadata handlers for snapshots."""
    return MetadataHandlers(service, SNAPSHOTS)
