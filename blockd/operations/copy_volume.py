"""Sparse copy of data from one library volume to another."""

from __future__ import annotations

from contextlib import suppress

from core.errors import NotFound, Refused
from core.jobs.attempt import confirm
from volume.contract import Disk, Volumes

COPY_BYTES = 1 << 20
WINDOW_BYTES = 1 << 30
COPY_OWNER = "copy"  # The owner name under which a volume is attached while it is being created.


class WriterChanged(Refused):
    """Error for a volume that another owner attached after a job was accepted.

    The job must not overwrite it. If the job was to create the volume, the job is already complete.
    """

    def __init__(self) -> None:
        super().__init__("WrittenSince", "the volume was written to after the copy was requested")


async def get_last_owner(volumes: Volumes, volume_id: str) -> str:
    """Return the owner of a volume's last attachment, or "" if it does not exist.

    A job that overwrites the volume records this owner, and fails if the owner has changed.
    """
    with suppress(NotFound):
        return (await volumes.describe(volume_id)).owner
    return ""


async def last_writer(volumes: Volumes, volume_id: str, *owners: str | None) -> str:
    """Return a volume's last writer, after confirming this job attempt's lease.

    An operation fenced with `after` set to this writer cannot overwrite the writes of a later
    attempt. Nor can it overwrite data that a user wrote after the job completed.

    After a database restore, the job may have completed long ago. The last owner must therefore be
    in `owners`: the owner when the job was accepted, or an earlier attempt. None in `owners` skips
    this check, because earlier releases did not record the owner.

    Raises:
        WriterChanged: Another owner has attached the volume.
    """
    info = await volumes.describe(volume_id)
    await confirm()
    if info.owner not in owners and None not in owners:
        raise WriterChanged
    return info.writer


async def copy(
    volumes: Volumes, source_id: str, snapshot_id: str, target_id: str, *, of: str = ""
) -> None:
    """Copy a pin of one volume into another volume that is empty and unattached.

    `of` names the service that owns the source, if it is another service.
    """
    source = await volumes.view(source_id, snapshot_id=snapshot_id, of=of)
    try:
        with suppress(WriterChanged):
            writer = await last_writer(volumes, target_id, "", COPY_OWNER)
            target = await volumes.attach(target_id, COPY_OWNER, writer)
            try:
                await copy_extents(source, target)
            finally:
                await target.close()
    finally:
        await source.close()


async def copy_extents(source: Disk, target: Disk) -> None:
    """Copy the data extents of one open disk to another, and flush the target."""
    for start in range(0, source.size, WINDOW_BYTES):
        window = min(WINDOW_BYTES, source.size - start)
        for extent in await source.extents(start, window):
            if not extent.data:
                continue
            end = extent.offset + extent.length
            for offset in range(extent.offset, end, COPY_BYTES):
                length = min(COPY_BYTES, end - offset)
                await target.write(offset, await source.read(offset, length))
    await target.flush()
