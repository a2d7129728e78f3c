"""Images for the services above: functions inside the caller's transaction, as `glance` is to `nova` and `cinder`.

Rows change in the caller's transaction; reading or copying contents is a job written in the same one. Whoever asks comes as a context, and
the image service's own policy decides. Refusals are those of `core.errors`: NotFound, Conflict, Refused, with a message for the caller's client.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

import msgspec

from core.api.context import RequestContext
from core.api.fault import refusals
from core.auth.service_token import PROJECT_ID, USER_ID, on_behalf
from core.errors import Conflict, Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from imaged import access, limits, locations, quota, states
from imaged.attributes import UUID
from imaged.content import Digests
from imaged.db import images, registry
from imaged.db.images import VisibleImage
from imaged.ingest.upload import columns
from imaged.locations import Location
from imaged.patch import Change
from imaged.service import Service

__all__ = ["Image", "ImageAPI", "Location"]


class Image(msgspec.Struct, frozen=True):
    """An image. Sizes are bytes, `min_disk` GiB, `min_ram` MiB."""

    id: str
    status: str
    name: str = ""
    size: int = 0
    virtual_size: int = 0
    min_disk: int = 0
    min_ram: int = 0
    disk_format: str = ""
    container_format: str = ""
    checksum: str = ""
    owner: str = ""
    properties: Mapping[str, str] = {}


class ImageAPI:
    """Images for services of the same process."""

    def __init__(self, library: Service) -> None:
        self._library = library

    async def image(self, db: Connection, context: RequestContext, image: str) -> Image:
        """An image that the caller may see, by id or by a name that only one has. Raises NotFound, Conflict."""
        asked = context.under(self._library.policy, "get_image")
        with refusals():
            found = await self._find(db, asked, image)
            access.allow(asked, found)
        return self._shown(asked, found.row)

    async def _find(self, db: Connection, context: RequestContext, image: str) -> VisibleImage:
        everything = access.sees_everything(context)
        if re.fullmatch(UUID, image):
            # never a name: anybody may give an image that of a deleted one's id
            return await images.find(db, context.identity, image.lower(), everything=everything)
        named = await images.named(db, context.identity, image, everything=everything)
        if len(named) > 1:
            raise Conflict(
                "Ambiguous", f"Multiple matches found for '{image[:80]}', use an ID instead."
            )
        if not named:
            raise images.absent(image[:80])
        return named[0]

    def _shown(self, context: RequestContext, row: Row) -> Image:
        readable = {
            name: value
            for name, value in row["properties"].items()
            if access.may_touch(self._library, context, "read", name)
        }
        given = {
            name: row[name]
            for name in Image.__struct_fields__
            if name != "properties" and row[name] is not None
        }
        return Image(**given, properties=readable)

    async def create(
        self,
        db: Connection,
        context: RequestContext,
        attributes: Mapping[str, Any],
        size_gb: int = 0,
    ) -> Image:
        """A queued image of the caller's, with the attributes of `POST /v2/images`; `size_gb`: the GiB that `fill` will give it.

        Raises Refused ("OverQuota"), Conflict.
        """
        asked = context.under(self._library.policy, "add_image")
        with refusals():
            row = await registry.create(db, self._library, asked, attributes)
            if size_gb:
                await limits.check(db, asked, row["owner"], {quota.SIZE: size_gb * 1024})
        return self._shown(asked, row)

    async def fill(self, db: Connection, image_id: str, location: Location) -> None:
        """Begin to give a queued image the contents of a snapshot, without copying them.

        It is `active` at the end, or `killed`, in either case by a job of the image service. Raises NotFound, Conflict (not queued).
        """
        with refusals():
            row = await self._row(db, image_id)
            whose = on_behalf(row["owner"] or PROJECT_ID, USER_ID)
            await locations.begin(db, self._library, row, location, identity=whose)

    async def fill_empty(self, db: Connection, image_id: str) -> None:
        """A queued image gets no bytes and is active: what it is stands in its properties. Raises NotFound, Conflict."""
        with refusals():
            row = await self._row(db, image_id)
            if row["status"] != states.QUEUED or row["task_id"]:
                raise Conflict(
                    "NotQueued", f"Image {image_id} has contents, or is being given some."
                )
            known = columns(Digests().stored())
            await images.move(db, row, states.ACTIVE, self._library.now_us(), **known)

    async def _row(self, db: Connection, image_id: str) -> Row:
        row = await images.get(db, image_id)
        if row is None:
            raise images.absent(image_id)
        return row

    async def update(
        self, db: Connection, context: RequestContext, image_id: str, properties: Mapping[str, str]
    ) -> None:
        """Set properties of an image. Raises NotFound, Refused."""
        asked = context.under(self._library.policy, "modify_image")
        changes = [Change("add", name, value) for name, value in properties.items()]
        with refusals():
            found = await self._find(db, asked, image_id)
            access.allow(asked, found)
            await registry.change(db, self._library, asked, found, changes)

    async def delete(self, db: Connection, image_id: str) -> None:
        """Remove an image of the services' own making that came to nothing, or served its end.

        Nothing when it is gone, or has contents that its owner has protected.
        """
        row = await images.get(db, image_id)
        if row is not None and not (row["protected"] and row["status"] in states.READABLE):
            with refusals():
                await registry.delete(db, self._library, row)

    async def give_up(self, db: Connection, image_id: str) -> None:
        """Remove an image of the services' own making that came to nothing.

        One that has its contents is its user's, who may see that before whoever made it does. Nothing when it is gone.
        """
        row = await images.get(db, image_id)
        if row is not None and row["status"] not in states.READABLE:
            await self.delete(db, image_id)

    async def location(self, image_id: str) -> Location:
        """Where the bootable form of an image begins; asking makes it, which may take minutes.

        That of a deleted one is there as long as somebody refuses its end (`Event.BEFORE_DELETE`). Outside any transaction. Raises NotFound, Refused (no such form), Unavailable.
        """
        with refusals():
            async with self._library.database.read() as db:
                row = await rows.by_id(db, images.TABLE, image_id)
            if row is None:
                raise images.absent(image_id)
            found = locations.boot_location(await locations.with_boot_form(self._library, row))
        if found is None:
            raise Refused("NoLocation", f"Image {image_id} is not active.")
        return found
