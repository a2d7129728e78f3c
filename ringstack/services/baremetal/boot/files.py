"""The boot server's downloads, which are served one byte range at a time."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable

import sqlalchemy as sa

from authd.reserved import service_project_id
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault
from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from imaged.read_model import ImageRow
from imaged.read_model import image as image_table
from ringstack.services.baremetal import ramdisk_protocol as protocol
from ringstack.services.baremetal.service import Service
from ringstack.services.baremetal.tables import NodeRow
from volume.contract import Disk

RANGE = re.compile(r"bytes=([0-9]{1,18})-([0-9]{0,18})")
RANGE_BYTES_MAX, READ_BYTES = 4 << 20, 1 << 20
OPEN_S, CLOSE_DELAY_S = 120.0, 60.0
# The `driver_info` key, the default image name and the disk format of each file.
BOOT_IMAGES = {
    "kernel": ("deploy_kernel", protocol.KERNEL_IMAGE, protocol.KERNEL_FORMAT),
    "initrd": ("deploy_ramdisk", protocol.RAMDISK_IMAGE, protocol.RAMDISK_FORMAT),
}


async def boot_image(db: Connection, node: NodeRow, file: str) -> ImageRow:
    """Return the image of a node's `kernel` or `initrd`, or raise Refused.

    Only the service project's images qualify, because any project can use the same names.
    """
    key, default_name, disk_format = BOOT_IMAGES[file]
    table, name = image_table, str(node["driver_info"].get(key) or default_name)
    query = sa.select(table).where(
        table.c.owner == await service_project_id(db),
        table.c.status == "active",
        table.c.disk_format == disk_format,
        (table.c.name == name) | (table.c.id == name),
    )
    row = await rows.fetch_one(db, query.order_by(table.c.created_us.desc(), table.c.id).limit(1))
    if row is None:
        text = f"The service project has no active {disk_format} image '{name[:80]}'."
        raise Refused("NoRamdisk", f"{text} Run `ringstack baremetal ramdisk`.")
    return row


async def range_response(
    call: ApiRequest, size: int, read: Callable[[int, int], Awaitable[bytes]]
) -> ApiResponse:
    """Return the requested range of a file, shortened to `RANGE_BYTES_MAX`.

    `read` takes an offset and a length.

    Raises:
        Fault: 416 if the range is outside the file, or is required for a large file but absent.
    """
    headers = (("Content-Type", "application/octet-stream"), ("Accept-Ranges", "bytes"))
    match = RANGE.fullmatch(call.request.header("range") or "")
    if match is None and size <= RANGE_BYTES_MAX:
        return ApiResponse(await read(0, size), headers=headers)
    start = int(match[1]) if match else size
    end = min(size, start + RANGE_BYTES_MAX, int(match[2]) + 1 if match and match[2] else size)
    if start >= end:
        raise Fault(416, "The range is not valid.", headers=(("Content-Range", f"bytes */{size}"),))
    content_range = ("Content-Range", f"bytes {start}-{end - 1}/{size}")
    return ApiResponse(await read(start, end - start), 206, (*headers, content_range))


async def bytes_response(call: ApiRequest, data: bytes) -> ApiResponse:
    """Return the requested range of `data`."""

    async def read(offset: int, length: int) -> bytes:
        return data[offset : offset + length]

    return await range_response(call, len(data), read)


class ImageReader:
    """Reads images. An image stays open for `OPEN_S`, because opening it loads its block map."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._disks: dict[str, Disk] = {}
        self._closers: set[asyncio.Task[None]] = set()

    async def read(self, image_id: str, offset: int, length: int) -> bytes:
        """Return a byte range of an image, in raw format if it is a disk image."""
        if (disk := self._disks.get(image_id)) is None:
            disk = self._disks[image_id] = await self._service.images.open_data(image_id)
            closer = asyncio.create_task(self._close_later(image_id, disk))
            self._closers.add(closer)
            closer.add_done_callback(self._closers.discard)
        end = offset + length
        starts = range(offset, end, READ_BYTES)
        return b"".join([bytes(await disk.read(at, min(READ_BYTES, end - at))) for at in starts])

    async def _close_later(self, image_id: str, disk: Disk) -> None:
        try:
            await asyncio.sleep(OPEN_S)
            self._disks.pop(image_id, None)
            await asyncio.sleep(CLOSE_DELAY_S)  # Reads may still be in progress.
        finally:
            await disk.close()
