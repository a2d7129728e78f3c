"""How bytes become an image: claimed, written, screened, frozen, and only then active.

Whatever ends an intake early (a client that goes away, a hostile file, a full disk) leaves the image queued and without
bytes, so that it can be tried again. If this process dies or falls silent, a worker does that. The row names the volume before
there is one, so that none is forgotten; every attempt has its own, so whoever comes late has nobody else's bytes in his hands.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator
from typing import Any, NamedTuple

from core.api.fault import Fault, conflict
from core.errors import Refused
from core.jobs.attempt import AttemptLost
from core.jobs.worker import Finish, Worker
from core.sql.database import Connection
from core.sql.rows import Row
from imaged import job_queue, limits, states
from imaged.content import HASH_ALGORITHM, Contents, Stored
from imaged.db import images
from imaged.formats.detect import CONVERTED, bootable, refusal
from imaged.formats.finding import Finding
from imaged.ingest.format_check import screen
from imaged.service import Service

log = logging.getLogger("ringstack.imaged")

EMPTY: dict[str, Any] = {
    "volume_id": "",
    "size": None,
    "virtual_size": None,
    "checksum": None,
    "os_hash_algo": None,
    "os_hash_value": None,
}


def gone(image_id: str) -> Fault:
    """410: the image was deleted while its bytes came."""
    return Fault(
        410,
        f"Image {image_id} could not be found after upload. The image may have been deleted during the upload.",
    )


class Claim(NamedTuple):
    """An image that gets bytes in this request, the job that this is, and when it began by the loop's clock."""

    row: Row
    work: Row
    began_s: float


class Uploader:
    """Uploads, staged uploads, and the last steps of an import."""

    def __init__(self, library: Service, contents: Contents, worker: Worker[Service]) -> None:
        self._library = library
        self._contents = contents
        self._worker = worker

    async def claim(self, db: Connection, row: Row, status: str) -> Claim:
        """Begin: the image is this request's own from now on. Raises Fault 409."""
        library, began_s = self._library, asyncio.get_running_loop().time()
        volume_id = library.new_volume_id()
        row = await images.move(db, row, status, library.now_us(), volume_id=volume_id)
        job = job_queue.job(library, job_queue.INTAKE, row["id"], row["owner"], volume_id=volume_id)
        return Claim(row, await self._worker.begin(db, job), began_s)

    async def upload(
        self, claim: Claim, chunks: AsyncIterator[bytes], size_hint: int | None
    ) -> None:
        """Take the bytes of a claimed image and make it active. Raises Fault 400, 409, 410, 413, 415."""
        async with self._undone(claim):
            stored = await self.take(claim.row, chunks, size_hint)
            virtual_size = await self.finish(claim.row, stored)
            known = {**columns(stored), "virtual_size": virtual_size}
            await self._end(claim, states.ACTIVE, **known)

    async def stage(
        self, claim: Claim, chunks: AsyncIterator[bytes], size_hint: int | None
    ) -> None:
        """Take the bytes of a claimed image and keep them until they are imported. Raises as `upload`."""
        async with self._undone(claim):
            stored = await self.take(claim.row, chunks, size_hint)
            await self._end(claim, states.UPLOADING, **columns(stored))

    @contextlib.asynccontextmanager
    async def _undone(self, claim: Claim) -> AsyncIterator[None]:
        """An intake that does not end well is undone; cancelling it counts. Raises Fault 409, 410 when somebody else has done that."""
        image_id, database = claim.row["id"], self._library.database
        try:
            async with (
                job_queue.leaving_nothing(self._library, claim.row["volume_id"]),
                self._worker.hold(claim.work, claim.began_s),
            ):
                try:
                    yield
                except BaseException:
                    async with database.write() as db:
                        await undo(db, self._library, claim.work)
                        await job_queue.JOBS.end(db, claim.work["id"])
                    raise
        except AttemptLost:
            async with database.read() as db:
                if await images.get(db, image_id) is None:
                    raise gone(image_id) from None
            raise conflict(f"Image {image_id} gets its bytes from somebody else by now.") from None

    async def _end(self, claim: Claim, status: str, **changes: Any) -> None:
        async with self._library.database.write() as db:
            row = await images.get(db, claim.row["id"])
            if row is None:
                raise gone(claim.row["id"])
            # here its size begins to count, and others may have taken the room
            await limits.check_bytes(db, row, changes["size"])
            await images.change(db, row, self._library.now_us(), status=status, **changes)
            await job_queue.JOBS.end(db, claim.work["id"])

    async def take(self, row: Row, chunks: AsyncIterator[bytes], size_hint: int | None) -> Stored:
        """Write bytes to the new volume that an image names. Raises Fault 400, 413."""
        try:
            stored = await self._contents.store(
                row["volume_id"],
                self._with_room(row, chunks, size_hint or 0),
                size_hint=size_hint or 0,
                size_max=self._library.settings.image_bytes_max,
            )
        except Refused as error:
            if error.code == "TooLarge":
                raise Fault(413, f"The incoming image is too large: {error.message}") from None
            raise
        if size_hint is not None and stored.size != size_hint:
            raise Fault(400, f"{size_hint} bytes were announced and {stored.size} came")
        return stored

    async def _with_room(
        self, row: Row, chunks: AsyncIterator[bytes], announced: int
    ) -> AsyncIterator[bytes]:
        """The same bytes, for as long as the image's project has room for them. Raises Fault 413."""
        count, room = 0, 0.0
        async for piece in chunks:
            count += len(piece)
            if count > room:
                async with self._library.database.read() as db:
                    room = await limits.check_bytes(db, row, max(count, announced))
            yield piece

    async def finish(self, row: Row, stored: Stored) -> int | None:
        """Screen what is there and freeze it; returns the size of the disk inside. Raises Fault 415."""
        finding = await self._screened(row, stored.size)
        await self._contents.freeze(row["volume_id"])
        return finding.virtual_size

    async def _screened(self, row: Row, size: int) -> Finding:
        disk = await self._contents.view(row["volume_id"], frozen=False)
        try:
            finding = await screen(disk, size)
        finally:
            await disk.close()
        reason = refusal(row["disk_format"], row["container_format"], finding)
        if reason is not None:
            log.warning("the bytes of image %s are refused: %s", row["id"], reason)
            raise Fault(415, reason)
        return finding


async def undo(db: Connection, library: Service, intake: Row) -> None:
    """Back to the beginning: the image may be tried again, and the bytes of this attempt go."""
    row, volume_id = await images.get(db, intake["subject_id"]), intake["parameters"]["volume_id"]
    if row is not None and row["volume_id"] == volume_id:
        await images.change(db, row, library.now_us(), status=states.QUEUED, **EMPTY)
    await job_queue.discard(db, library, volume_id)


async def abandoned(library: Service, intake: Row) -> Finish:
    """An intake that a worker finds has lost its request."""

    async def finish(db: Connection) -> None:
        await undo(db, library, intake)

    return finish


def boot_form(row: Row) -> str:
    """Whether an image whose bytes have come is also wanted in a form that volumes begin from."""
    how = bootable(row["disk_format"], row["container_format"])
    return states.WANTED if how in CONVERTED else str(row["boot_form"])


def columns(stored: Stored) -> dict[str, Any]:
    """What is known of an image's bytes, as the table has it."""
    return {
        "size": stored.size,
        "checksum": stored.checksum,
        "os_hash_algo": HASH_ALGORITHM,
        "os_hash_value": stored.hash_value,
    }


def stored_of(row: Row) -> Stored:
    """The same, read back."""
    return Stored(row["size"], row["checksum"], row["os_hash_value"])
