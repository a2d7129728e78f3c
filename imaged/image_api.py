"""In-process image API for other services, as `glance` is to `nova` and `cinder`.

Rows change in the caller's transaction. Reading or copying data is a job queued in that same
transaction. The caller passes a request context, and the image service's policy decides access.

Errors are NotFound, Conflict and Refused from `core.errors`, with messages suitable for the
caller's client.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from functools import partial
from typing import Any

import msgspec

from core.api.context import RequestContext
from core.api.fault import faults_as_errors
from core.auth.service_token import PROJECT_ID, USER_ID, on_behalf
from core.errors import Conflict, Refused
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from imaged import access, job_queue, limits, locations, quota, states
from imaged.attributes import UUID
from imaged.content import HASH_ALGORITHM, Hasher, ImageStore
from imaged.db import images, registry, tasks
from imaged.db.images import VisibleImage
from imaged.ingest.importer import WEB
from imaged.ingest.upload import digest_columns
from imaged.locations import Location
from imaged.patch import Change
from imaged.service import STORE, Service
from imaged.tables.image import ImageRow
from imaged.tables.task import TaskInput
from volume.contract import Disk

__all__ = ["Image", "ImageAPI", "Location"]


class Image(msgspec.Struct, frozen=True):
    """Image record. Sizes are in bytes, `min_disk` in GiB and `min_ram` in MiB."""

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
    """Image operations for services in the same process."""

    def __init__(self, service: Service) -> None:
        self._service = service

    async def image(self, db: Connection, context: RequestContext, image: str) -> Image:
        """Return a visible image by ID or by unique name.

        Raises:
            NotFound: No visible image matches.
            Conflict: Several images have the name.
        """
        image_context = context.with_policy(self._service.policy, "get_image")
        with faults_as_errors():
            visible_image = await self._find(db, image_context, image)
            access.authorize(image_context, visible_image)
        return self._to_image(image_context, visible_image.row)

    async def _find(self, db: Connection, context: RequestContext, image: str) -> VisibleImage:
        all_projects = access.can_see_all_projects(context)
        if re.fullmatch(UUID, image):
            # Never treat a UUID as a name: any user could name an image after a deleted image's ID.
            return await images.find(db, context.identity, image.lower(), all_projects=all_projects)
        matches = await images.find_by_name(db, context.identity, image, all_projects=all_projects)
        if len(matches) > 1:
            raise Conflict(
                "Ambiguous", f"Multiple matches found for '{image[:80]}', use an ID instead."
            )
        if not matches:
            raise images.image_not_found(image[:80])
        return matches[0]

    def _to_image(self, context: RequestContext, row: ImageRow) -> Image:
        readable = {
            name: value
            for name, value in row["properties"].items()
            if access.is_property_allowed(self._service, context, "read", name)
        }
        attributes: JsonObject = {
            name: value
            for name, value in row.items()
            if name in Image.__struct_fields__ and name != "properties" and value is not None
        }
        return Image(**attributes, properties=readable)

    async def create(
        self,
        db: Connection,
        context: RequestContext,
        attributes: Mapping[str, Any],
        size_gb: int = 0,
    ) -> Image:
        """Create a queued image for the caller from `POST /v2/images` attributes.

        `size_gb` is the size in GiB that `fill` will give it, and is checked against the quota.

        Raises:
            Refused: The request is not allowed, for example with code "OverQuota".
            Conflict: The image ID is already in use.
        """
        image_context = context.with_policy(self._service.policy, "add_image")
        with faults_as_errors():
            row = await registry.create(db, self._service, image_context, attributes)
            if size_gb:
                await limits.check(db, image_context, row["owner"], {quota.SIZE: size_gb * 1024})
        return self._to_image(image_context, row)

    async def fill(self, db: Connection, image_id: str, location: Location) -> None:
        """Start filling a queued image from a snapshot, without copying the data.

        An image service job later sets the status to `active` or `killed`.

        Raises:
            NotFound: The image does not exist.
            Conflict: The image is not queued.
        """
        with faults_as_errors():
            row = await images.require(db, image_id)
            owner_identity = on_behalf(row["owner"] or PROJECT_ID, USER_ID)
            await locations.start_clone(db, self._service, row, location, identity=owner_identity)

    async def start_download(
        self, db: Connection, context: RequestContext, image_id: str, url: str
    ) -> None:
        """Start a `web-download` import into an image that `create` has just returned.

        The operator's download filter and the format screening apply, as for a client's import.
        """
        service, row = self._service, await images.require(db, image_id)
        request: TaskInput = {"image_id": image_id, "backend": [STORE]}
        request["import_req"] = {"method": {"name": WEB, "uri": url}}
        task = tasks.new_row(
            service, tasks.IMAGE_IMPORT, request, context.identity, context.request_id
        )
        await rows.insert(db, tasks.TABLE, {**task, "image_id": image_id})
        await images.update(db, row, service.now_us(), task_id=task["id"])
        await job_queue.add(
            db, service, job_queue.IMPORT, image_id, row["owner"], task_id=task["id"]
        )

    async def is_imported(self, db: Connection, image_id: str) -> bool:
        """Return True if an image's import has succeeded, or raise Refused if it has failed."""
        with faults_as_errors():
            row = await images.require(db, image_id)
        if row["status"] != states.ACTIVE and row["task_id"] is None:
            reasons = [task["message"] for task in await tasks.list_for_image(db, image_id)]
            raise Refused("ImportFailed", f"The image import failed: {' '.join(reasons[:1])}")
        return row["status"] == states.ACTIVE

    async def digest(self, image_id: str, algorithm: str) -> str:
        """Return the hex digest of an active image's data. Call this outside any transaction."""
        with faults_as_errors():
            async with self._service.database.read() as db:
                row = await images.require(db, image_id)
        if stored := {"md5": row["checksum"], HASH_ALGORITHM: row["os_hash_value"]}.get(algorithm):
            return stored
        hasher = hashlib.new(algorithm)
        async for chunk in ImageStore(self._service).read(row["volume_id"], 0, row["size"] or 0):
            await self._service.env.offload(partial(hasher.update, chunk))
        return hasher.hexdigest()

    async def fill_empty(self, db: Connection, image_id: str) -> None:
        """Activate a queued image that has no data and is defined by its properties.

        Raises:
            NotFound: The image does not exist.
            Conflict: The image is not queued or is being imported.
        """
        with faults_as_errors():
            row = await images.require(db, image_id)
            if row["status"] != states.QUEUED or row["task_id"]:
                raise Conflict(
                    "NotQueued", f"Image {image_id} already has data, or an upload is in progress."
                )
            content_columns = digest_columns(Hasher().result())
            await images.transition(
                db, row, states.ACTIVE, self._service.now_us(), **content_columns
            )

    async def update(
        self, db: Connection, context: RequestContext, image_id: str, properties: Mapping[str, str]
    ) -> None:
        """Set properties of an image, or raise NotFound or Refused."""
        image_context = context.with_policy(self._service.policy, "modify_image")
        changes = [Change("add", name, value) for name, value in properties.items()]
        with faults_as_errors():
            visible_image = await self._find(db, image_context, image_id)
            access.authorize(image_context, visible_image)
            await registry.update(db, self._service, image_context, visible_image, changes)

    async def delete(self, db: Connection, image_id: str) -> None:
        """Delete a service-created image that failed or is no longer needed.

        Do nothing if it is already deleted, or if it has data and its owner has protected it.
        """
        row = await images.get(db, image_id)
        if row is not None and not (row["protected"] and row["status"] in states.READABLE):
            with faults_as_errors():
                await registry.delete(db, self._service, row)

    async def delete_if_incomplete(self, db: Connection, image_id: str) -> None:
        """Delete an image that a service created, but only if the image has no data yet.

        An image that has its data is kept, because its user may already have seen it become active,
        even before the creating service did. Do nothing if the image is already deleted.
        """
        row = await images.get(db, image_id)
        if row is not None and row["status"] not in states.READABLE:
            await self.delete(db, image_id)

    async def open_data(self, image_id: str) -> Disk:
        """Open an image's data read-only, without checking access. The caller must close it.

        A disk image is opened in raw format, and a kernel or ramdisk as it was uploaded. The size
        of the result is rounded up to whole blocks. The errors are those of `location`.
        """
        async with self._service.database.read() as db:
            row = await images.get(db, image_id)
        if row and row["status"] == states.ACTIVE and row["disk_format"] in {"aki", "ari"}:
            location = Location(row["volume_id"], row["volume_id"])
        else:
            location = await self.location(image_id)
        return await self._service.volumes.view(
            location.volume_id, snapshot_id=location.snapshot_id
        )

    async def location(self, image_id: str) -> Location:
        """Return the snapshot that holds an image's data in raw format (its boot form).

        The image is converted first if necessary. This may take minutes, so call this method
        outside any transaction. A deleted image's location stays available while a subscriber
        vetoes `Event.BEFORE_DELETE`.

        Raises:
            NotFound: The image does not exist.
            Refused: The image has no boot form.
            Unavailable: The boot form is temporarily unavailable.
        """
        with faults_as_errors():
            async with self._service.database.read() as db:
                row = await rows.by_id(db, images.TABLE, image_id)
            if row is None:
                raise images.image_not_found(image_id)
            boot_location = locations.boot_location(
                await locations.wait_for_boot_form(self._service, row)
            )
        if boot_location is None:
            raise Refused("NoLocation", f"Image {image_id} is not active.")
        return boot_location
