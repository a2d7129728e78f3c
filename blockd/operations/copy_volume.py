"""Sparse copy of data from one engine volume to another."""

from __future__ import annotations

from contextlib import suppress

from core.errors import NotFound, Refused
from core.jobs.attempt import confirm
from volume.contract import Disk, Volumes

COPY_BYTES = 1 << 20
WINDOW_BYTES = 1 << 30
COPY_OWNER = "copy"  # The owner name under which a volume is attached while it is being created.


class WriterChanged(Refused):
    """Error raised when a job's target volume was attached by another owner in the meantime.

    The job must not overwrite the volume. For a job that creates the volume, this error means that
    an earlier attempt has already completed the work.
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
    """Return a volume's last writer, after confirming that this job attempt still has its lease.

    Pass the result as `after` to the operation that changes the volume. That operation then fails
    if a later attempt or a user has attached the volume in the meantime.

    The lease alone is not enough, because a database restore can bring back a job that completed
    long ago. The volume's last owner must therefore be one of `owners`. These are the owner at the
    time the job was accepted, and the owner name of the job's own attempts. If `owners` contains
    None, this check is skipped, because earlier releases did not record the owner.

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
