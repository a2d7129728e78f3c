"""Empty file systems and swap areas on new volumes, for the local disks of servers.

The tool formats a sparse scratch file, and only its nonzero blocks are copied to the volume.
No tool ever reads data that a guest has written.
"""

from __future__ import annotations

import errno
import os
import tempfile
from collections.abc import Iterator
from contextlib import suppress

import msgspec

from blockd.operations.copy_volume import COPY_BYTES, COPY_OWNER, WriterChanged, last_writer
from core.errors import Refused, failure_reason
from core.runtime import command
from volume.contract import BLOCK_BYTES, Volumes

MIB = 1 << 20
TIMEOUT_S = 300.0
# A new volume reads as zeros, so the journal needs no clearing.
MKE2FS = ("mke2fs", "-q", "-F", "-E", "lazy_itable_init=1,lazy_journal_init=1", "-t")
COMMANDS = {  # Each ends with the option that takes the label.
    "ext2": (*MKE2FS, "ext2", "-L"),
    "ext3": (*MKE2FS, "ext3", "-L"),
    "ext4": (*MKE2FS, "ext4", "-L"),
    "swap": ("mkswap", "-L"),
    "vfat": ("mkfs.vfat", "-n"),
    "xfs": ("mkfs.xfs", "-q", "-L"),
}


class Filesystem(msgspec.Struct, frozen=True):
    """The file system to create on a new volume.

    `type` is a key of `COMMANDS`. `size_mb` is its size in MiB, or 0 to fill the volume.
    """

    type: str
    label: str = ""
    size_mb: int = 0


async def format_volume(
    volumes: Volumes, volume_id: str, size: int, filesystem: Filesystem
) -> None:
    """Write a file system to a new, unattached volume of `size` bytes.

    Does nothing if a client has attached the volume since, so a repeated job destroys no data.
    Raises NotFound if the tool is not installed, Refused if it fails, and Unavailable.
    """
    with tempfile.NamedTemporaryFile(prefix="ringstack-mkfs-") as scratch, suppress(WriterChanged):
        scratch.truncate(min(size, filesystem.size_mb * MIB or size))
        arguments = (*COMMANDS[filesystem.type], filesystem.label, scratch.name)
        result = await command.run(*arguments, timeout_s=TIMEOUT_S)
        if result.status:
            reason = failure_reason(result.status, result.errors)
            raise Refused("NotFormatted", f"{arguments[0]} failed: {reason}")
        writer = await last_writer(volumes, volume_id, "", COPY_OWNER)
        target = await volumes.attach(volume_id, COPY_OWNER, writer)
        try:
            for offset, data in _nonzero_runs(scratch.fileno()):
                await target.write(offset, data)
            await target.flush()
        finally:
            await target.close()


def _nonzero_runs(descriptor: int) -> Iterator[tuple[int, bytes]]:
    """Yield (offset, data) for the allocated parts of a file, without trailing zero blocks."""
    offset = 0
    while True:
        try:
            offset = os.lseek(descriptor, offset, os.SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:  # No data follows.
                return
            raise
        length = min(COPY_BYTES, os.lseek(descriptor, offset, os.SEEK_HOLE) - offset)
        data = os.pread(descriptor, length, offset)
        if used := len(data.rstrip(b"\0")):
            yield offset, data[: -(-used // BLOCK_BYTES) * BLOCK_BYTES]
        offset += length
