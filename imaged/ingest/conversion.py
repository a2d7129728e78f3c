"""Conversion of images to raw format with a sandboxed qemu-img, for booting.

The tool runs only on data that has just passed screening. It reads a read-only copy and is given
the format explicitly, so it never probes. Its sparse output is written to a separate volume without
the holes, and frozen.
"""

from __future__ import annotations

from functools import partial

from core.errors import NotFound, Refused, Unavailable
from core.fair_lock import FairLock
from core.jobs.attempt import confirm
from core.runtime import sandbox
from core.runtime.system_packages import install_advice
from imaged.content import ImageStore, data_runs, raw_volume_id, round_up_to_block
from imaged.formats.detect import CONVERTIBLE_FORMATS, rejection_reason
from imaged.ingest.format_check import inspect_volume
from imaged.ingest.scratch import ScratchFile, free_bytes
from imaged.service import Service
from imaged.tables.image import ImageRow

TOOL = "qemu-img"
INSTALL_HINT = f"qemu-img is not installed: {install_advice('qemu-utils')} on the API node"
CHUNK_BYTES = 4 << 20
FREE_BYTES_MIN = 1 << 30
MEMORY_BYTES = 2 << 30
TIMEOUT_MIN_S, BYTES_PER_SECOND = 120.0, 16 << 20


def is_installed() -> bool:
    """Return True if qemu-img is installed."""
    try:
        sandbox.find_tool(TOOL)
    except NotFound:
        return False
    return True


class Converter:
    """Converter of images to raw format that runs one conversion at a time."""

    def __init__(self, service: Service, image_store: ImageStore) -> None:
        self._service = service
        self._image_store = image_store
        self._lock = FairLock()

    async def convert(self, row: ImageRow) -> int:
        """Convert an active image to raw format and return the raw size in bytes.

        Raises:
            Refused: With code "NoTool", "Hostile", "TooLarge" or "Unconvertible".
            Unavailable: Scratch space or storage is temporarily unavailable.
        """
        async with self._lock:
            size = row["size"] or 0
            virtual_size = await self._check_convertible(row, size)
            source = await self._open_scratch_file(f"{row['id']}.in")
            target = await self._open_scratch_file(f"{row['id']}.out")
            try:
                await self._copy_to_scratch(row["volume_id"], size, source)
                await self._run_qemu_img(row, source, target, virtual_size)
                return await self._copy_to_volume(row["volume_id"], target)
            finally:
                source.close()
                target.close()

    async def _open_scratch_file(self, name: str) -> ScratchFile:
        return await self._service.env.offload(lambda: ScratchFile(self._service.scratch, name))

    async def _check_convertible(self, row: ImageRow, size: int) -> int:
        if not is_installed():
            raise Refused("NoTool", INSTALL_HINT)
        disk = await self._image_store.view(row["volume_id"], frozen=True)
        try:
            finding = await inspect_volume(disk, size)
        finally:
            await disk.close()
        reason = rejection_reason(row["disk_format"], row["container_format"], finding)
        if reason is not None or finding.virtual_size is None:
            raise Refused("Hostile", reason or "the image's virtual size is unknown")
        needed = size + finding.virtual_size
        if needed > self._service.settings.conversion_bytes_max:
            raise Refused(
                "TooLarge",
                f"the conversion may need {needed} bytes of scratch space, which exceeds the limit",
            )
        free = await self._service.env.offload(lambda: free_bytes(self._service.scratch))
        if size + FREE_BYTES_MIN > free:
            raise Unavailable("NoScratch", "there is not enough scratch space to convert the image")
        return finding.virtual_size

    async def _copy_to_scratch(self, volume_id: str, size: int, source: ScratchFile) -> None:
        offset = 0
        async for chunk in self._image_store.read(volume_id, 0, size):
            await self._service.env.offload(partial(source.write, offset, chunk))
            offset += len(chunk)

    async def _run_qemu_img(
        self, row: ImageRow, source: ScratchFile, target: ScratchFile, virtual_size: int
    ) -> None:
        target.grant_write_access()
        reader = source.read_only_fd()
        source_format = CONVERTIBLE_FORMATS[str(row["disk_format"])]
        command = [TOOL, "convert", "-f", source_format, "-O", "raw", "-S", "4k"]
        command += [f"/proc/self/fd/{reader}", f"/proc/self/fd/{target.fd}"]
        seconds = TIMEOUT_MIN_S + ((row["size"] or 0) + virtual_size) / BYTES_PER_SECOND
        bounds = sandbox.ResourceLimits(
            seconds, int(seconds), MEMORY_BYTES, virtual_size + (1 << 20)
        )
        outcome = await sandbox.run(command, [reader, target.fd], bounds)
        if outcome.status != 0:
            reason = "the conversion timed out" if outcome.status is None else outcome.output[:300]
            raise Refused("Unconvertible", f"qemu-img could not convert the image: {reason}")

    async def _copy_to_volume(self, source_id: str, target: ScratchFile) -> int:
        volume_id, size, volumes = raw_volume_id(source_id), target.size(), self._service.volumes
        await confirm()
        await self._image_store.delete_volume(volume_id, source_id)
        raw_info = await volumes.create(volume_id, round_up_to_block(size))
        await confirm()
        disk = await volumes.attach(volume_id, self._service.owner, raw_info.writer)
        try:
            for begin, length in await self._service.env.offload(lambda: list(target.data_runs())):
                for offset in range(begin, begin + length, CHUNK_BYTES):
                    count = min(CHUNK_BYTES, begin + length - offset)
                    chunk = await self._service.env.offload(partial(target.read, offset, count))
                    for start, run in data_runs(chunk):
                        await disk.write(offset + start, memoryview(chunk)[start : start + run])
            await disk.flush()
        finally:
            await disk.close()
        await self._image_store.freeze(source_id, raw=True)
        return size
