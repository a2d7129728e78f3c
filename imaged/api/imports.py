"""Image import, location and store endpoints.

The paths are `/v2/images/{id}/import`, `/v2/images/{id}/locations` and `/v2/stores/{store}/{id}`.

Adding a location copies no data: the image becomes a clone of a frozen volume in this cloud. Only
services may add one, because the URL would otherwise give access to any volume.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Annotated, Any, Literal, NotRequired, TypedDict
from urllib.parse import urlsplit

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request, conflict, forbidden
from core.api.route import Route
from core.api.validation import closed, matches, validate
from core.errors import NotFound
from core.json_types import JsonObject
from core.sql import rows
from imaged import access, job_queue, limits, locations, quota, states
from imaged.api.body import check_download_url, json_object
from imaged.content import SCHEME
from imaged.db import images, tasks
from imaged.db.images import VisibleImage
from imaged.ingest.importer import COPY, DIRECT, METHODS, WEB
from imaged.locations import Location
from imaged.service import STORE, Handlers
from imaged.tables.image import ImageRow
from imaged.tables.task import ImportRequest, TaskInput
from volume.contract import BLOCK_STORAGE

REQUIRED_STATUS = {DIRECT: states.UPLOADING, WEB: states.QUEUED, COPY: states.ACTIVE}


@closed
class ExpectedHash(TypedDict):
    """The hash that a location's data must have."""

    os_hash_algo: Literal["sha512"]
    os_hash_value: Annotated[str, matches("[0-9a-fA-F]{128}")]


class LocationBody(TypedDict):
    """A request to add a location."""

    url: str
    validation_data: NotRequired[JsonObject | None]  # Empty, or an `ExpectedHash`.


class Imports(Handlers):
    """Handlers for image imports and locations."""

    def routes(self) -> list[Route]:
        image_path, store_path = "/v2/images/{image_id}", "/v2/stores/{store_id}/{image_id}"
        return [
            Route("POST", f"{image_path}/import", "modify_image", self.start, 202),
            Route("GET", f"{image_path}/locations", "fetch_image_location", self.locations),
            Route("POST", f"{image_path}/locations", "add_image_location", self.add_location, 202),
            Route(
                "POST", f"{image_path}/actions/boot-form", "prepare_boot_form", self.boot_form, 202
            ),
            Route("DELETE", store_path, "delete_image_location", self.delete_from_store),
        ]

    async def start(self, call: ApiRequest) -> ApiResponse:
        """Start an import. The image's tasks report its progress."""
        call.not_found_is_public = True
        body = _parse_import(json_object(call))
        method = body["method"]["name"]
        async with self._database.read() as db:
            image = await access.find_visible_image(call, db)
        _check_importable(image.row, method)
        access.authorize(call, image, "copy_image" if method == COPY else None)
        _check_stores(body, method)
        if method == COPY:
            async with self._database.write() as db:
                await rows.update(db, images.TABLE, image.row["id"], {"failed_import": ""})
            return ApiResponse(b"", headers=(("Content-Type", "text/html; charset=UTF-8"),))
        if method == WEB:
            check_download_url(self._service, body["method"].get("uri", ""), "web-download")
        await self._queue_import(call, image, body)
        return ApiResponse(b"", headers=(("Content-Type", "text/html; charset=UTF-8"),))

    async def _queue_import(
        self, call: ApiRequest, image: VisibleImage, body: ImportRequest
    ) -> None:
        service, image_id = self._service, image.row["id"]
        task_input: TaskInput = {"image_id": image_id, "import_req": body, "backend": [STORE]}
        task = tasks.new_row(
            service, tasks.IMAGE_IMPORT, task_input, call.identity, call.request_id
        )
        task["image_id"] = image_id
        async with self._database.write() as db:
            row = await images.require(db, image_id)
            _check_importable(row, body["method"]["name"])
            await limits.check(db, call, row["owner"], {quota.SIZE: quota.mib(row["size"] or 1)})
            await rows.insert(db, tasks.TABLE, task)
            await images.update(db, row, service.now_us(), task_id=task["id"], failed_import="")
            await job_queue.add(
                db, service, job_queue.IMPORT, image_id, row["owner"], task_id=task["id"]
            )

    async def locations(self, call: ApiRequest) -> list[dict[str, Any]]:
        """Return the image's locations. The last one holds the data in raw format.

        Volumes are cloned from the raw data (the boot form). If the image has another format, this
        call starts the conversion to raw and waits for it.

        Raises:
            Fault: 409 if the image cannot be converted to raw format.
        """
        async with self._database.read() as db:
            image = await access.get_authorized_image(call, db)
        return locations.render_locations(
            await locations.wait_for_boot_form(self._service, image.row)
        )

    async def add_location(self, call: ApiRequest) -> ApiResponse:
        """Use an existing volume snapshot as an image's data, without copying it.

        The image becomes active as soon as the snapshot is cloned, and its hash is computed
        afterwards. This follows the Image API's guide on locations. If the caller supplies a hash,
        the image becomes active only after that hash is verified.
        """
        call.not_found_is_public = True
        body = validate(json_object(call), LocationBody)
        source = _parse_local_location(call, body["url"])
        validation = _parse_validation_hash(body)
        await self._check_source_exists(source)
        async with self._database.write() as db:
            image = await access.get_authorized_image(call, db)
            await locations.start_clone(
                db,
                self._service,
                image.row,
                source,
                identity=call.identity,
                request_id=call.request_id,
                validation=validation,
            )
        return ApiResponse(b"", headers=(("Content-Type", "text/html; charset=UTF-8"),))

    async def _check_source_exists(self, source: Location) -> None:
        """Raise Fault 400 early if the source volume or snapshot does not exist."""
        with suppress(NotFound):
            info = await self._service.volumes.describe(source.volume_id, of=BLOCK_STORAGE)
            if source.snapshot_id in {snapshot.id for snapshot in info.snapshots}:
                return
        raise bad_request("The volume snapshot in the location does not exist.")

    async def boot_form(self, call: ApiRequest) -> dict[str, Any]:
        """Request conversion of an image to raw format (its boot form), without waiting.

        Return the state of the boot form and the image's locations. The state is `ready`, `wanted`
        (conversion is pending) or `impossible`.
        """
        async with self._database.write() as db:
            image = await access.get_authorized_image(call, db)
            row = image.row
            if row["status"] != states.ACTIVE:
                raise conflict("The image is not active.")
            state = locations.boot_form_state(row, retry_failed=True)
            if state == states.REQUESTED:
                await locations.request_boot_form(db, self._service, row)
        return {
            "boot_form": state,
            "locations": locations.render_locations({**row, "boot_form": state}),
        }

    async def delete_from_store(self, call: ApiRequest) -> None:
        """Reject removing an image from a store, because there is only one store."""
        async with self._database.read() as db:
            image = await access.get_authorized_image(call, db)
        if call.variables["store_id"] != STORE:
            raise conflict("The selected store is not available on this node.")
        if image.row["status"] not in states.READABLE:
            raise Fault(404, f"Image {image.row['id']} is not stored in the store '{STORE}'.")
        raise forbidden(
            f"Image {image.row['id']} cannot be removed from '{STORE}', which is its only store."
        )


def _parse_import(body: JsonObject) -> ImportRequest:
    """Validate an import request, with Glance's error messages."""
    method = body.get("method")
    if not isinstance(method, dict):
        raise bad_request("Import request requires a 'method' field.")
    if not isinstance(method.get("name"), str):
        raise bad_request("Import request requires a 'name' field.")
    if method["name"] not in METHODS:
        raise bad_request(f"Unknown import method name '{method['name'][:80]}'.")
    for name in ("all_stores_must_succeed", "all_stores"):
        if not isinstance(body.get(name, True), bool):
            raise bad_request(f"'{name}' must be boolean value only")
    return validate(body, ImportRequest)


def _check_importable(row: ImageRow, method: str) -> None:
    status = row["status"]
    if status == states.ACTIVE and method != COPY:
        raise conflict("Image with status active cannot be target for import")
    if status != REQUIRED_STATUS[method]:
        raise conflict(
            f"Image needs to be in '{REQUIRED_STATUS[method]}' state to use '{method}' method, "
            f"and is in '{status}'"
        )
    for name in ("container_format", "disk_format"):
        if not row[name]:
            raise conflict(f"'{name}' needs to be set before import")
    if row["task_id"] is not None:
        raise conflict("Image has active task")
    if status == states.UPLOADING and row["size"] is None:
        raise conflict("Another operation on the image is in progress")


def _check_stores(body: ImportRequest, method: str) -> None:
    stores = body.get("stores")
    if body.get("all_stores"):
        if stores is not None:
            raise bad_request("All_stores parameter can't be used with stores")
        return
    if stores is not None:
        stores_valid = isinstance(stores, list) and all(store == STORE for store in stores)
        if not stores_valid:
            raise conflict("A requested store is not available on this node.")
    if method == COPY:
        raise bad_request(f"Image is already present at store '{STORE}'")


def _parse_local_location(call: ApiRequest, url: str) -> Location:
    location = locations.parse_location(url)
    if location is None:
        scheme = urlsplit(url).scheme if url.isprintable() and "[" not in url else ""
        raise bad_request(
            f"Locations with the scheme '{scheme[:20]}' are not supported; use {SCHEME}."
        )
    if not call.is_allowed("service_api"):
        raise forbidden("Only services may specify a volume as a location.")
    return location


def _parse_validation_hash(body: LocationBody) -> str | None:
    if body.get("validation_data") in (None, {}):
        return None
    expected = validate(body["validation_data"], ExpectedHash, "validation_data")
    return expected["os_hash_value"].lower()
