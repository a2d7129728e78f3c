"""Bytes from one volume of the library to another, holes left out."""

from __future__ import annotations

from contextlib import suppress

from core.errors import NotFound, Refused
from core.jobs.attempt import confirm
from volume.contract import Disk, Volumes

PIECE_BYTES = 1 << 20
WINDOW_BYTES = 1 << 30
COPY = "copy"  # for whom a volume is attached that is being made


class WrittenSince(Refused):
    """Somebody has had a volume since a job was accepted that overwrites it. If the job was to make it, that is done."""

    def __init__(self) -> None:
        super().__init__("WrittenSince", "it has been written to since that was asked for")


async def owner_of(volumes: Volumes, volume_id: str) -> str:
    """For whom a volume was attached last: a job that overwrites it is accepted for what he has written."""
    with suppress(NotFound):
        return (await volumes.describe(volume_id)).owner
    return ""


async def last_writer(volumes: Volumes, volume_id: str, *owners: str | None) -> str:
    """Who wrote to a volume last, while this task's attempt at its job was not over.

    What is done `after` that writer overwrites nothing of a later attempt's, nor of the user who was then told that all is done.
    That may have been long ago when the database was restored from an older copy. So the volume has to be as one of `owners` has left
    it: whoever had it when the job was accepted (None: an earlier release did not write that down), or an earlier attempt. Raises WrittenSince.
    """
    info = await volumes.describe(volume_id)
    await confirm()
    if info.owner not in owners and None not in owners:
        raise WrittenSince
    return info.writer


async def copy(
    volumes: Volumes, source_id: str, snapshot_id: str, target_id: str, *, of: str = ""
) -> None:
    """Write what a position of one volume (`of` another service) holds into another that is empty and not attached."""
    source = await volumes.view(source_id, snapshot_id=snapshot_id, of=of)
    try:
        with suppress(WrittenSince):
            writer = await last_writer(volumes, target_id, "", COPY)
            target = await volumes.attach(target_id, COPY, writer)
            try:
                await pour(source, target)
            finally:
                await target.close()
    finally:
        await source.close()


async def pour(source: Disk, target: Disk) -> None:
    """The same for disks that are open."""
    for start in range(0, source.size, WINDOW_BYTES):
        window = min(WINDOW_BYTES, source.size - start)
        for extent in await source.extents(start, window):
            if not extent.data:
                continue
            end = extent.offset + extent.length
            for offset in range(extent.offset, end, PIECE_BYTES):
                length = min(PIECE_BYTES, end - offset)
                await target.write(offset, await source.read(offset, length))
    await target.flush()
