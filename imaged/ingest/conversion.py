"""Conversion of images to raw format with a sandboxed qemu-img, for booting.

The tool runs only on data that has just passed screening. It reads a read-only copy and is given
the format explicitly, so it never probes. Its sparse output is written to a separate volume without
the holes, and frozen.
"""

from __future__ import annotations

from core.errors import NotFound, Refused, Unavailable
from core.jobs.attempt import confirm
from core.runtime import sandbox
from core.sql.fair_lock import FairLock
from core.sql.rows import Row
from imaged.content import Contents, data_runs, raw_volume, round_up_to_block
from imaged.formats.detect import CONVERTED, rejection_reason
from imaged.ingest.format_check import inspect_volume
from imaged.ingest.scratch import ScratchFile, free_bytes
from imaged.service import Service

TOOL = "qemu-img"
INSTALL = "qemu-img is not installed: run `apt-get install qemu-utils` on the API node"
PIECE_BYTES = 4 << 20
FREE_BYTES_MIN = 1 << 30
MEMORY_BYTES = 2 << 30
SECONDS_MIN, BYTES_A_SECOND = 120.0, 16 << 20


def is_installed() -> bool:
    """Return True if qemu-img is installed."""
    try:
        sandbox.find_tool(TOOL)
    except NotFound:
        return False
    return True


class Converter:
    """Converter of images to raw format that runs one conversion at a time."""

    def __init__(self, service: Service, image_store: Contents) -> None:
        self._service = service
        self._contents = image_store
        self._lock = FairLock()

    async def convert(self, row: Row) -> int:
        """Convert an active image to raw format and return the raw size in bytes.

        Raises:
            Refused: With code "NoTool", "Hostile", "TooLarge" or "Unconvertible".
            Unavailable: Scratch space or storage is temporarily unavailable.
        """
        async with self._lock:
            virtual_size = await self._check(row)
            source = await self._file(f"{row['id']}.in")
            target = await self._file(f"{row['id']}.out")
            try:
                await self._copy_out(row, source)
                await self._run(row, source, target, virtual_size)
                return await self._copy_in(row["volume_id"], target)
            finally:
                source.close()
                target.close()

    async def _file(self, name: str) -> ScratchFile:
        return await self._service.env.offload(lambda: ScratchFile(self._service.scratch, name))

    async def _check(self, row: Row) -> int:
        if not is_installed():
            raise Refused("NoTool", INSTALL)
        disk = await self._contents.view(row["volume_id"], frozen=True)
        try:
            finding = await inspect_volume(disk, row["size"])
        finally:
            await disk.close()
        reason = rejection_reason(row["disk_format"], row["container_format"], finding)
        if reason is not None or finding.virtual_size is None:
            raise Refused("Hostile", reason or "the image's virtual size is not known")
        needed = row["size"] + finding.virtual_size
        if needed > self._service.settings.conversion_bytes_max:
            raise Refused(
                "TooLarge",
                f"the conversion may need {needed} bytes of scratch space, which exceeds the limit",
            )
        free = await self._service.env.offload(lambda: free_bytes(self._service.scratch))
        if row["size"] + FREE_BYTES_MIN > free:
            raise Unavailable("NoScratch", "there is too little scratch space")
        return finding.virtual_size

    async def _copy_out(self, row: Row, source: ScratchFile) -> None:
        offset = 0
        async for chunk in self._contents.read(row["volume_id"], 0, row["size"]):
            await self._service.env.offload(
                lambda chunk=chunk, offset=offset: source.write(offset, chunk)  # type: ignore[misc]
            )
            offset += len(chunk)

    async def _run(
        self, row: Row, source: ScratchFile, target: ScratchFile, virtual_size: int
    ) -> None:
        target.grant()
        reader = source.readable()
        command = [
            TOOL,
            "convert",
            "-f",
            CONVERTED[row["disk_format"]],
            "-O",
            "raw",
            "-S",
            "4k",
            f"/proc/self/fd/{reader}",
            f"/proc/self/fd/{target.fd}",
        ]
        seconds = SECONDS_MIN + (row["size"] + virtual_size) / BYTES_A_SECOND
        bounds = sandbox.Bounds(seconds, int(seconds), MEMORY_BYTES, virtual_size + (1 << 20))
        outcome = await sandbox.run(command, [reader, target.fd], bounds)
        if outcome.status != 0:
            reason = "it took too long" if outcome.status is None else outcome.output[:300]
            raise Refused("Unconvertible", f"qemu-img could not convert the image: {reason}")

    async def _copy_in(self, source_id: str, target: ScratchFile) -> int:
        volume_id, size, volumes = raw_volume(source_id), target.size(), self._service.volumes
        await confirm()
        await self._contents.drop(volume_id, source_id)
        raw_info = await volumes.create(volume_id, round_up_to_block(size))
        await confirm()
        disk = await volumes.attach(volume_id, self._service.owner, raw_info.writer)
        try:
            for begin, length in await self._service.env.offload(lambda: list(target.data_runs())):
                for offset in range(begin, begin + length, PIECE_BYTES):
                    count = min(PIECE_BYTES, begin + length - offset)
                    chunk = await self._service.env.offload(
                        lambda offset=offset, count=count: target.read(offset, count)  # type: ignore[misc]
                    )
                    for start, run in data_runs(chunk):
                        await disk.write(offset + start, memoryview(chunk)[start : start + run])
            await disk.flush()
        finally:
            await disk.close()
        await self._contents.freeze(source_id, raw=True)
        return size
