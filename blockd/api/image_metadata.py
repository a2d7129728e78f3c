"""Volume actions for the image metadata of a volume."""

from __future__ import annotations

from typing import Any

from blockd.access import get_authorized_row
from blockd.db import volumes
from blockd.schemas import ignored_body, metadata, single_key_body
from blockd.service import Service
from core.api.action import Action
from core.api.call import ApiRequest
from core.api.fault import Fault
from core.api.schema import text
from core.sql.database import Connection
from core.sql.rows import Row


class ImageMetadata:
    """Handlers for the image metadata actions."""

    def __init__(self, service: Service) -> None:
        self._service = service

    def actions(self) -> list[Action]:
        rule = "volume_extension:volume_image_metadata"
        return [
            Action(
                "os-set_image_metadata",
                f"{rule}:set",
                self.set,
                200,
                single_key_body("metadata", metadata),
            ),
            Action(
                "os-unset_image_metadata",
                f"{rule}:remove",
                self.unset,
                200,
                single_key_body("key", text(1, 255)),
            ),
            Action("os-show_image_metadata", f"{rule}:show", self.show, 200, ignored_body),
        ]

    async def _row(self, db: Connection, call: ApiRequest) -> Row:
        return await get_authorized_row(
            db, call, volumes.TABLE, call.variables["volume_id"], "Volume"
        )

    async def set(self, call: ApiRequest) -> dict[str, Any]:
        """Add or overwrite image metadata items."""
        async with self._service.database.write() as db:
            row = await self._row(db, call)
            new_items = call.body["os-set_image_metadata"]["metadata"]
            new = {**(row["image_metadata"] or {}), **new_items}
            metadata(new, "metadata")
            await volumes.update(db, self._service, row["id"], image_metadata=new)
        return {"metadata": new}

    async def unset(self, call: ApiRequest) -> None:
        """Delete one image metadata item."""
        key = call.body["os-unset_image_metadata"]["key"]
        async with self._service.database.write() as db:
            row = await self._row(db, call)
            old = row["image_metadata"] or {}
            if key not in old:
                raise Fault(404, f"Metadata item {key[:80]} was not found.")
            remaining = {name: value for name, value in old.items() if name != key}
            await volumes.update(db, self._service, row["id"], image_metadata=remaining)

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Show all image metadata of the volume."""
        async with self._service.database.read() as db:
            row = await self._row(db, call)
        return {"metadata": row["image_metadata"] or {}}
