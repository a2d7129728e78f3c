"""Volume actions for the image metadata of a volume."""

from __future__ import annotations

from typing import TypedDict

from blockd.api.handlers import VolumeHandlers
from blockd.db import volumes
from blockd.schemas import Metadata, MetadataBody, RequiredText
from core.api.action import Action
from core.api.call import ApiRequest
from core.api.fault import Fault
from core.api.validation import closed, validate
from core.json_types import JsonObject


@closed
class Unset(TypedDict):
    """The arguments of `os-unset_image_metadata`."""

    key: RequiredText


class ImageMetadata(VolumeHandlers):
    """Handlers for the image metadata actions."""

    def actions(self) -> list[Action]:
        rule = "volume_extension:volume_image_metadata"
        return [
            Action("os-set_image_metadata", f"{rule}:set", self.set, 200, MetadataBody),
            Action("os-unset_image_metadata", f"{rule}:remove", self.unset, 200, Unset),
            Action("os-show_image_metadata", f"{rule}:show", self.show, 200),
        ]

    async def set(self, call: ApiRequest) -> JsonObject:
        """Add or overwrite image metadata items."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            new_items = call.body_as(MetadataBody)["metadata"]
            new = {**(row["image_metadata"] or {}), **new_items}
            validate(new, Metadata, "metadata")
            await volumes.update(db, self._service, row["id"], image_metadata=new)
        return {"metadata": new}

    async def unset(self, call: ApiRequest) -> None:
        """Delete one image metadata item."""
        key = call.body_as(Unset)["key"]
        async with self._database.write() as db:
            row = await self._row(db, call)
            old = row["image_metadata"] or {}
            if key not in old:
                raise Fault(404, f"Metadata item {key[:80]} was not found.")
            remaining = {name: value for name, value in old.items() if name != key}
            await volumes.update(db, self._service, row["id"], image_metadata=remaining)

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show all image metadata of the volume."""
        async with self._database.read() as db:
            row = await self._row(db, call)
        return {"metadata": row["image_metadata"] or {}}
