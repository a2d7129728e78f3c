"""`/v2/images/{id}/import`, `/v2/images/{id}/locations` and `/v2/stores/{store}/{id}`: other ways for bytes to come and go.

An image by location copies nothing: a frozen volume of this cloud becomes the image's by a clone. Only services may name
one, because the URL would otherwise be a way to read any volume.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

from core.api.app import uuid_text
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request, conflict, forbidden
from core.api.route import Route
from core.errors import NotFound, Refused
from core.http.ssrf import check_literal, place
from core.sql import rows
from core.sql.rows import Row
from imaged import access, job_queue, limits, locations, quota, states
from imaged.api.body import json_object
from imaged.content import HASH_ALGORITHM, SCHEME
from imaged.db import images, tasks
from imaged.db.images import VisibleImage
from imaged.ingest.importer import COPY, DIRECT, METHODS, WEB
from imaged.locations import Location
from imaged.service import STORE, Service
from volume.contract import BLOCK_STORAGE

HEX = re.compile(r"[0-9a-f]{128}")
WAIT = {DIRECT: states.UPLOADING, WEB: states.QUEUED, COPY: states.ACTIVE}


class Imports:
    """Imports and locations."""

    def __init__(self, library: Service) -> None:
        self._library = library
        self._database = library.database

    def routes(self) -> list[Route]:
        """What is served."""
        one = "/v2/images/{image_id}"
        return [
            Route("POST", f"{one}/import", "modify_image", self.start, 202),
            Route("GET", f"{one}/locations", "fetch_image_location", self.locations),
            Route("POST", f"{one}/locations", "add_image_location", self.add_location, 202),
            Route("POST", f"{one}/actions/boot-form", "prepare_boot_form", self.boot_form, 202),
            Route(
                "DELETE", "/v2/stores/{store_id}/{image_id}", "delete_image_location", self.leave
            ),
        ]

    async def start(self, call: ApiRequest) -> ApiResponse:
        """Begin an import; the image's tasks say how it goes."""
        call.absence_is_open = True
        body = json_object(call)
        method, url = _method(body)
        async with self._database.read() as db:
            found = await access.seen(call, db)
        _check_start(found.row, method)
        access.allow(call, found, "copy_image" if method == COPY else None)
        _check_stores(body, method)
        if method == COPY:
            async with self._database.write() as db:
                await rows.update(db, images.TABLE, found.row["id"], {"failed_import": ""})
            return ApiResponse(b"", headers=(("Content-Type", "text/html; charset=UTF-8"),))
        if method == WEB:
            self._check_url(url)
        await self._queue(call, found, body)
        return ApiResponse(b"", headers=(("Content-Type", "text/html; charset=UTF-8"),))

    def _check_url(self, url: str) -> None:
        settings = self._library.settings
        try:
            check_literal(place(url), settings.networks(), settings.download_ports)
        except Refused as error:
            raise bad_request(
                f"URI for web-download does not pass filtering: {url[:500]} ({error.message})"
            ) from None

    async def _queue(self, call: ApiRequest, found: VisibleImage, body: dict[str, Any]) -> None:
        task = self._task(call, tasks.IMAGE_IMPORT, found.row["id"], body)
        async with self._database.write() as db:
            row = await images.get(db, found.row["id"])
            if row is None:
                raise images.absent(found.row["id"])
            _check_start(row, body["method"]["name"])
            await limits.check(db, call, row["owner"], {quota.SIZE: quota.mib(row["size"] or 1)})
            await rows.insert(db, tasks.TABLE, task)
            changes = {"task_id": task["id"], "failed_import": ""}
            await images.change(db, row, self._library.now_us(), **changes)
            library, task_id = self._library, task["id"]
            job = job_queue.job(library, job_queue.IMPORT, row["id"], row["owner"], task_id=task_id)
            await job_queue.add(db, library, job)

    def _task(self, call: ApiRequest, kind: str, image_id: str, body: dict[str, Any]) -> Row:
        given = {"image_id": image_id, "import_req": body, "backend": [STORE]}
        return {
            **tasks.new_row(
                uuid_text(self._library.env),
                kind,
                given,
                identity=call.identity,
                now_us=self._library.now_us(),
                request_id=str(call.request.context.get("id", "")),
            ),
            "image_id": image_id,
        }

    async def locations(self, call: ApiRequest) -> list[dict[str, Any]]:
        """Where the bytes are: the image itself and, last, the form that a volume begins from.

        Asking makes that form and waits for it. Raises Fault 409 when there can be none.
        """
        async with self._database.read() as db:
            found = await access.open_image(call, db)
        return locations.shown(await locations.with_boot_form(self._library, found.row))

    async def add_location(self, call: ApiRequest) -> ApiResponse:
        """Make an image of a frozen volume; nothing is copied, and its hash follows.

        As the Image API's guide on locations has it: active as soon as it has its contents, or, when the caller says what the
        hash has to be, as soon as the bytes have proved it.
        """
        call.absence_is_open = True
        body = json_object(call)
        source = _ours(call, body)
        validation = _validation(body)
        await self._check_there(source)
        async with self._database.write() as db:
            found = await access.open_image(call, db)
            await locations.begin(
                db,
                self._library,
                found.row,
                source,
                identity=call.identity,
                request_id=call.request_id,
                validation=validation,
            )
        return ApiResponse(b"", headers=(("Content-Type", "text/html; charset=UTF-8"),))

    async def _check_there(self, source: Location) -> None:
        """What is certainly wrong is said at once. Raises Fault 400."""
        with suppress(NotFound):
            info = await self._library.volumes.describe(source.volume_id, of=BLOCK_STORAGE)
            if source.snapshot_id in {pin.id for pin in info.snapshots}:
                return
        raise bad_request("There is no such frozen volume.")

    async def boot_form(self, call: ApiRequest) -> dict[str, Any]:
        """Ask for the form that a volume begins from; `ready`, `wanted` or `impossible`, with its locations."""
        async with self._database.write() as db:
            found = await access.open_image(call, db)
            row = found.row
            if row["status"] != states.ACTIVE:
                raise conflict("The image is not active.")
            state = locations.form_of(row, again=True)
            if state == states.WANTED:
                await locations.want_boot_form(db, self._library, row)
        return {"boot_form": state, "locations": locations.shown({**row, "boot_form": state})}

    async def leave(self, call: ApiRequest) -> None:
        """Take an image out of a store: it is in one only, and must be in one."""
        async with self._database.read() as db:
            found = await access.open_image(call, db)
        if call.variables["store_id"] != STORE:
            raise conflict("The selected store is not available on this node.")
        if found.row["status"] not in states.READABLE:
            raise Fault(404, f"Image {found.row['id']} is not stored in the store '{STORE}'.")
        raise forbidden(
            f"Image {found.row['id']} is in the store '{STORE}' alone and cannot be taken out of it."
        )


def _method(body: dict[str, Any]) -> tuple[str, str]:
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
    url = method.get("uri", "")
    if not isinstance(url, str):
        raise bad_request("'uri' must be a string")
    return method["name"], url


def _check_start(row: Row, method: str) -> None:
    status = row["status"]
    if status == states.ACTIVE and method != COPY:
        raise conflict("Image with status active cannot be target for import")
    if status != WAIT[method]:
        raise conflict(
            f"Image needs to be in '{WAIT[method]}' state to use '{method}' method, and is in '{status}'"
        )
    for name in ("container_format", "disk_format"):
        if not row[name]:
            raise conflict(f"'{name}' needs to be set before import")
    if row["task_id"] is not None:
        raise conflict("Image has active task")
    if status == states.UPLOADING and row["size"] is None:
        raise conflict("Another operation on the image is in progress")


def _check_stores(body: dict[str, Any], method: str) -> None:
    stores = body.get("stores")
    if body.get("all_stores"):
        if stores is not None:
            raise bad_request("All_stores parameter can't be used with stores")
        return
    if stores is not None:
        known = isinstance(stores, list) and all(store == STORE for store in stores)
        if not known:
            raise conflict("A store that was asked for is not available on this node.")
    if method == COPY:
        raise bad_request(f"Image is already present at store '{STORE}'")


def _ours(call: ApiRequest, body: dict[str, Any]) -> Location:
    url = body.get("url")
    if not isinstance(url, str):
        raise bad_request("'url' is a required property")
    found = locations.parsed(url)
    if found is None:
        scheme = urlsplit(url).scheme if url.isprintable() and "[" not in url else ""
        raise bad_request(
            f"Locations of the scheme '{scheme[:20]}' are not stored here; only {SCHEME} is."
        )
    if not call.may("service_api"):
        raise forbidden("Only services may name a volume as a location.")
    return found


def _validation(body: dict[str, Any]) -> str | None:
    given = body.get("validation_data")
    if given is None or given == {}:
        return None
    if not isinstance(given, dict) or set(given) != {"os_hash_algo", "os_hash_value"}:
        raise bad_request("validation_data holds os_hash_algo and os_hash_value")
    value = given["os_hash_value"]
    if given["os_hash_algo"] != HASH_ALGORITHM or not isinstance(value, str):
        raise bad_request(f"The hash algorithm is {HASH_ALGORITHM} here.")
    if HEX.fullmatch(value.lower()) is None:
        raise bad_request("os_hash_value is no SHA-512 in hexadecimal.")
    return value.lower()
