"""Base classes of the request handlers."""

from __future__ import annotations

from blockd.access import get_authorized_row
from blockd.db import volume_types, volumes
from blockd.service import Service
from blockd.tables.volume import VolumeRow
from blockd.tables.volume_type import VolumeTypeRow
from core.api.call import ApiRequest
from core.service.base import Component
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

Handlers = Component[Service]


class VolumeHandlers(Handlers):
    """Handlers for paths below `/volumes`. `_row` loads and authorizes the volume in the path."""

    async def _row(self, db: Connection, call: ApiRequest) -> VolumeRow:
        volume_id = call.variables["volume_id"]
        return await get_authorized_row(db, call, volumes.TABLE, volume_id, "Volume")


class TypeHandlers(Handlers):
    """Handlers for paths below `/types`. `_get` enforces policy and loads the type in the path."""

    async def _get(self, db: Connection, call: ApiRequest) -> VolumeTypeRow:
        call.allow(of={"project_id": call.identity.project_id})
        return await volume_types.get(db, call, call.variables["type_id"])

    async def _update(self, db: Connection, type_id: str, changes: Partial[VolumeTypeRow]) -> None:
        changes = {**changes, "updated_us": self._service.now_us()}
        await rows.update(db, volume_types.TABLE, type_id, changes)
