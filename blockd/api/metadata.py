"""The `/volumes/{id}/metadata` and `/snapshots/{id}/metadata` APIs.

Both resource types share the same handlers.
"""

from __future__ import annotations

from typing import Generic, NamedTuple, TypedDict, TypeVar

from blockd.access import get_authorized_row
from blockd.db import snapshots, volumes
from blockd.schemas import Metadata, MetadataBody
from blockd.service import Service
from core.api.call import ApiRequest
from core.api.metadata import Edit, Items, MetadataHandlers, MetadataRules
from core.api.route import Route
from core.api.validation import closed, validate
from core.api.visibility import OwnedRow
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


class RowMetadata(MetadataHandlers, Generic[M]):
    """Handlers for the metadata of one resource type."""

    all_body, item_body = MetadataBody, ItemBody
    missing_message = "Metadata item {key} was not found."
    remove_status = 200

    def __init__(self, service: Service, resource: MetadataResource[M]) -> None:
        self._service = service
        self._resource = resource

    def routes(self) -> list[Route]:
        plural, _, _, get, create, update, delete = self._resource
        rules = MetadataRules(get, get, create, update, update, delete)
        return self.metadata_routes(f"/{plural}/{{owner_id}}", rules)

    async def _row(self, db: Connection, call: ApiRequest) -> M:
        table, name = self._resource.table, self._resource.display_name
        return await get_authorized_row(db, call, table, call.variables["owner_id"], name)

    async def read(self, call: ApiRequest) -> Items:
        async with self._service.database.read() as db:
            return (await self._row(db, call))["metadata"]

    async def change(self, call: ApiRequest, edit: Edit) -> Items:
        async with self._service.database.write() as db:
            row = await self._row(db, call)
            items = edit(row["metadata"])
            validate(items, Metadata, "metadata")
            changes = {"metadata": items, "updated_us": self._service.now_us()}
            await rows.update(db, self._resource.table, row["id"], changes)
        return items
