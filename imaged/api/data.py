"""Image data upload and download: `/v2/images/{id}/file` and `/stage`."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from typing import NamedTuple

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request, conflict, forbidden
from core.api.route import Route
from core.api.visibility import is_admin
from imaged import access, limits, quota, states
from imaged.api.body import media_type
from imaged.content import ImageStore
from imaged.ingest.upload import UploadClaim, Uploader
from imaged.service import STORE, Service
from imaged.tables.image import ImageRow

OCTET_STREAM = "application/octet-stream"
RANGE = re.compile(r"bytes=(\d{0,18})-(\d{0,18})")
CONTENT_RANGE = re.compile(r"bytes (\d{1,18})-(\d{1,18})/(\d{1,18}|\*)")


class ByteRange(NamedTuple):
    """Byte range of an image. `is_complete` is True if no range was requested."""

    offset: int
    length: int
    is_complete: bool


def requested_range(size: int, range_header: str | None, content_range: str | None) -> ByteRange:
    """Return the byte range that a download requests, or raise Fault 416.

    The request may have a single-range `Range` header or, as in older API versions, a
    `Content-Range` header.
    """
    if range_header is None and content_range is None:
        return ByteRange(0, size, is_complete=True)
    if range_header is not None:
        match = RANGE.fullmatch(range_header.strip())
        if match is None or not (match[1] or match[2]):
            raise unsatisfiable(size)
        first, last = match[1], match[2]
        if not first:
            begin, end = max(0, size - int(last)), size
        else:
            begin, end = int(first), min(size, int(last) + 1 if last else size)
    else:
        match = CONTENT_RANGE.fullmatch((content_range or "").strip())
        if match is None:
            raise unsatisfiable(size)
        begin, end = int(match[1]), int(match[2]) + 1
    if begin >= end or end > size:
        raise unsatisfiable(size)
    return ByteRange(begin, end - begin, is_complete=False)


def unsatisfiable(size: int) -> Fault:
    """Return a 416 Fault for an image of `size` bytes."""
    return Fault(
        416,
        f"Range not satisfiable: the image has {size} bytes.",
        headers=(("Content-Range", f"bytes */{size}"),),
    )


class Data:
    """Handlers for uploading, staging and downloading image data."""

    def __init__(self, service: Service, image_store: ImageStore, uploader: Uploader) -> None:
        self._service = service
        self._image_store = image_store
        self._uploader = uploader

    def routes(self) -> list[Route]:
        image_path = "/v2/images/{image_id}"
        return [
            Route("GET", f"{image_path}/file", "download_image", self.download),
            Route("PUT", f"{image_path}/file", "upload_image", self.upload, 204, streams=True),
            Route("PUT", f"{image_path}/stage", "modify_image", self.stage, 204, streams=True),
        ]

    async def upload(self, call: ApiRequest) -> None:
        """Store the uploaded data and activate the image."""
        store = call.request.header("x-image-meta-store") or STORE
        if store != STORE:
            raise bad_request(f"Store for identifier {store[:80]} not found")
        size = declared_size(call)
        claim = await self._claim_image(call, states.SAVING, size)
        await self._uploader.upload(claim, aiter(call.request.body), size)

    async def stage(self, call: ApiRequest) -> None:
        """Stage the uploaded data for a later import."""
        size = declared_size(call)
        claim = await self._claim_image(call, states.UPLOADING, size)
        await self._uploader.stage(claim, aiter(call.request.body), size)

    async def _claim_image(self, call: ApiRequest, status: str, size: int | None) -> UploadClaim:
        call.not_found_is_public = True
        if media_type(call) != OCTET_STREAM:
            raise Fault(415, f"Content type must be {OCTET_STREAM}")
        async with self._service.database.write() as db:
            image = await access.get_authorized_image(call, db)
            if image.row["status"] != states.QUEUED:
                states.check_transition(image.row["status"], status)
                raise conflict(f"Image {image.row['id']} already has data.")
            requested_quota = {
                quota.UPLOADING: 1,
                quota.quota_resource_for(status): quota.mib(size or 1),
            }
            await limits.check(db, call, image.row["owner"], requested_quota)
            _check_formats_set(image.row, status)
            return await self._uploader.claim(db, image.row, status)

    async def download(self, call: ApiRequest) -> ApiResponse:
        """Stream the image data or a range of it, or return 204 if there is no data."""
        async with self._service.database.read() as db:
            image = await access.find_visible_image(call, db)
        row = image.row
        deactivated = row["status"] == states.DEACTIVATED
        if deactivated and not is_admin(call):
            raise forbidden(
                "The requested image has been deactivated. Image data download is forbidden."
            )
        access.authorize(call, image)
        prefer = call.query.get("prefer")
        if prefer:
            access.authorize(call, image, "download_from_store")
            for store in prefer.split(","):
                if store.strip() not in {STORE, ""}:
                    raise bad_request(f"Store '{store.strip()[:80]}' is not configured.")
        if row["status"] not in states.READABLE:
            return ApiResponse(status=204)
        return self._stream_response(call, row)

    def _stream_response(self, call: ApiRequest, row: ImageRow) -> ApiResponse:
        request, size = call.request, row["size"] or 0
        byte_range = requested_range(size, request.header("range"), request.header("content-range"))
        headers = [("Content-Type", OCTET_STREAM), ("Accept-Ranges", "bytes")]
        if row["checksum"]:
            headers.append(("Content-MD5", row["checksum"]))
        status = 200
        if not byte_range.is_complete:
            last = byte_range.offset + byte_range.length - 1
            headers.append(("Content-Range", f"bytes {byte_range.offset}-{last}/{size}"))
            status = 206
        body: AsyncIterator[bytes] = self._image_store.read(
            row["volume_id"], byte_range.offset, byte_range.length
        )
        return ApiResponse(body, status, tuple(headers), byte_range.length)


def declared_size(call: ApiRequest) -> int | None:
    """Return the declared upload size in bytes, or None if it is unknown.

    Raises:
        Fault: 400 if the size header is invalid or differs from the body length.
    """
    text = call.request.header("x-openstack-image-size")
    if text is None:
        return call.request.body.length
    if not text.isascii() or not text.isdigit() or len(text) > 18:
        raise bad_request("Invalid or missing image size in request headers.")
    length = call.request.body.length
    if length is not None and length != int(text):
        raise bad_request("The declared size does not match the length of the body.")
    return int(text)


def _check_formats_set(row: ImageRow, status: str) -> None:
    """Raise Fault 400 if a direct upload lacks the disk or container format."""
    if status == states.SAVING and not (row["disk_format"] and row["container_format"]):
        raise bad_request(
            "Properties disk_format, container_format must be set prior to saving data."
        )
