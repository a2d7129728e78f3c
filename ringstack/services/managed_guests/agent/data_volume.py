"""The ext4 file system on a guest's data volume, and helpers for files and programs."""

from __future__ import annotations

import os
import shutil
import struct
import subprocess
from collections.abc import Container
from pathlib import Path

MOUNT_POINT = Path("/data")
MIB = 2**20
_BLKID_NO_SIGNATURE = 2


class EngineError(Exception):
    """A failure of the volume or the engine, which the agent reports."""


def run(*command: str | Path, user: str | None = None, accept: Container[int] = (0,)) -> str:
    """Return a program's output, or raise EngineError if its exit status is not in `accept`."""
    result = subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        user=user,
        group=user,
        extra_groups=[] if user else None,
        errors="replace",
        check=False,
    )
    if result.returncode not in accept:
        output = result.stdout.strip()[-600:]
        raise EngineError(f"{command[0]} exited with status {result.returncode}: {output}")
    return result.stdout


def sync_directory(path: Path) -> None:
    """Make the creation, renaming and deletion of a directory's entries durable."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def write_file(path: Path, text: str, owner: str = "root") -> bool:
    """Replace a private file atomically and durably. Return True if its content changed."""
    if path.exists() and path.read_text() == text:
        return False
    temporary = path.with_name(path.name + ".new")
    temporary.unlink(missing_ok=True)
    with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
        shutil.chown(temporary, owner, owner)
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    sync_directory(path.parent)
    return True


def make_directory(path: Path, owner: str) -> None:
    """Create a directory that only its owner can enter, unless it exists."""
    path.mkdir(mode=0o700, exist_ok=True)
    shutil.chown(path, owner, owner)


def mount(device: Path | None, *, may_format: bool) -> None:
    """Mount the volume, unless it is mounted.

    The volume is formatted only if `may_format` is set, its first block is zero and blkid detects
    no signature. A damaged file system is therefore an error, also on a new volume.
    """
    if " /data " in Path("/proc/self/mounts").read_text(errors="replace"):
        return
    if device is None:
        raise EngineError("The guest has no data volume.")
    if may_format and not any(_read_header(device)[0]):
        if run("blkid", "-p", device, accept=(0, _BLKID_NO_SIGNATURE)):
            raise EngineError(f"The new volume {device} already contains data.")
        # A new volume reads as zeros, so the journal and the inode tables need no writes.
        options = "nodiscard,assume_storage_prezeroed=1"
        run("mke2fs", "-q", "-t", "ext4", "-b", "4096", "-m", "1", "-E", options, device)
    MOUNT_POINT.mkdir(exist_ok=True)
    options = "noatime,nodev,nosuid,noexec,noinit_itable,errors=remount-ro"
    run("mount", "-t", "ext4", "-o", options, device, MOUNT_POINT)


def _read_header(device: Path) -> tuple[bytes, int]:
    with device.open("rb", buffering=0) as file:
        return file.read(4096), file.seek(0, os.SEEK_END)


def device_bytes(device: Path) -> int:
    """Return the current size of a block device."""
    return _read_header(device)[1]


def grow_online(device: Path) -> bool:
    """Extend the file system to the device's size. Return False if the kernel forbids that."""
    header, size = _read_header(device)
    # These superblock fields are s_blocks_count_lo and s_blocks_count_hi.
    low, high = struct.unpack_from("<I328xI", header, 1028)
    if size - (high << 32 | low) * 4096 > 16 * MIB:
        try:
            run("resize2fs", device)
        except EngineError as error:
            if "Permission denied" not in str(error):
                raise
            return False
    return True


def grow_offline(device: Path) -> None:
    """Extend the file system while it is unmounted, which needs no CAP_SYS_RESOURCE."""
    run("umount", MOUNT_POINT)
    try:
        run("e2fsck", "-fp", device, accept=(0, 1))
        run("resize2fs", device)
    finally:
        mount(device, may_format=False)
