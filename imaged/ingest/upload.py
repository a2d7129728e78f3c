"""Image upload: the image is claimed, written, screened, frozen, then activated.

If an upload ends early (client disconnect, malicious file, full disk), the image returns to
`queued` without data and can be retried. If the process dies or hangs, a worker does that cleanup.

The image's row names the volume before it is created, so no volume is leaked. Each attempt has its
own volume, so a stale attempt cannot touch another attempt's data.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator
from typing import NamedTuple, Unpack

from core.api.fault import Fault, conflict
from core.errors import Refused
from core.jobs.attempt import AttemptLost
from core.jobs.worker import Finish, Worker
from core.sql.database import Connection
from core.sql.table import Partial
from imaged import job_queue, limits, states
from imaged.content import HASH_ALGORITHM, DataDigest, ImageStore
from imaged.db import images
from imaged.formats.detect import CONVERTIBLE_FORMATS, boot_source_format, rejection_reason
from imaged.formats.finding import Finding
from imaged.ingest.format_check import inspect_volume
from imaged.service import Service
from imaged.tables.image import ImageRow
from imaged.tables.job import JobParameters, JobRow

log = logging.getLogger("ringstack.imaged")

NO_DATA_COLUMNS: Partial[ImageRow] = {
    "volume_id": "",
    "size": None,
    "virtual_size": None,
    "checksum": None,
    "os_hash_algo": None,
    "os_hash_value": None,
}


def deleted_during_upload(image_id: str) -> Fault:
    """Return the 410 Fault for an image that was deleted during its upload."""
    return Fault(
        410,
        f"Image {image_id} could not be found after upload. The image may have been deleted "
        "during the upload.",
    )


class UploadClaim(NamedTuple):
    """Reservation of an image for one upload: its row, the upload job and the start time.

    `started_s` is on the event loop's clock.
    """

    row: ImageRow
    job_row: JobRow
    started_s: float


class Uploader:
    """Handler of direct uploads, staged uploads and the final steps of an import."""

    def __init__(
        self, service: Service, image_store: ImageStore, worker: Worker[Service, JobParameters]
    ) -> None:
        self._service = service
        self._image_store = image_store
        self._worker = worker

    async def claim(self, db: Connection, row: ImageRow, status: str) -> UploadClaim:
        """Reserve an image for this request's upload, or raise Fault 409."""
        service, started_s = self._service, asyncio.get_running_loop().time()
        volume_id = service.new_volume_id()
        row = await images.transition(db, row, status, service.now_us(), volume_id=volume_id)
        job = job_queue.create_job(
            service, job_queue.UPLOAD, row["id"], row["owner"], volume_id=volume_id
        )
        return UploadClaim(row, await self._worker.begin(db, job), started_s)

    async def upload(
        self, claim: UploadClaim, chunks: AsyncIterator[bytes], size_hint: int | None
    ) -> None:
        """Store a claimed image's data and activate the image.

        Raises:
            Fault: With status 400, 409, 410, 413 or 415.
        """
        async with self._roll_back_on_failure(claim):
            stored = await self.store_data(claim.row, chunks, size_hint)
            virtual_size = await self.screen_and_freeze(claim.row, stored.size)
            await self._commit(claim, stored, status=states.ACTIVE, virtual_size=virtual_size)

    async def stage(
        self, claim: UploadClaim, chunks: AsyncIterator[bytes], size_hint: int | None
    ) -> None:
        """Store a claimed image's data for a later import. Raises Fault like `upload`."""
        async with self._roll_back_on_failure(claim):
            stored = await self.store_data(claim.row, chunks, size_hint)
            await self._commit(claim, stored, status=states.UPLOADING)

    @contextlib.asynccontextmanager
    async def _roll_back_on_failure(self, claim: UploadClaim) -> AsyncIterator[None]:
        """Hold the upload job's lease, and roll the upload back if it fails or is cancelled.

        Raises:
            Fault: 410 if the image was deleted, or 409 if this attempt was otherwise superseded.
        """
        image_id, database = claim.row["id"], self._service.database
        try:
            async with (
                job_queue.discard_on_abort(self._service, claim.row["volume_id"]),
                self._worker.hold(claim.job_row, claim.started_s),
            ):
                try:
                    yield
                except BaseException:
                    async with database.write() as db:
                        await roll_back_upload(db, self._service, claim.job_row)
                        await job_queue.JOBS.end(db, claim.job_row["id"])
                    raise
        except AttemptLost:
            async with database.read() as db:
                if await images.get(db, image_id) is None:
                    raise deleted_during_upload(image_id) from None
            raise conflict(
                f"The upload to image {image_id} was cancelled, because the database was "
                "unavailable or another upload has replaced it. Upload the data again."
            ) from None

    async def _commit(
        self, claim: UploadClaim, stored: DataDigest, **changes: Unpack[Partial[ImageRow]]
    ) -> None:
        async with self._service.database.write() as db:
            row = await images.get(db, claim.row["id"])
            if row is None:
                raise deleted_during_upload(claim.row["id"])
            # The size starts to count now, and other images may have used up the quota.
            await limits.check_bytes(db, row, stored.size)
            await images.update(db, row, self._service.now_us(), **changes | digest_columns(stored))
            await job_queue.JOBS.end(db, claim.job_row["id"])

    async def store_data(
        self, row: ImageRow, chunks: AsyncIterator[bytes], size_hint: int | None
    ) -> DataDigest:
        """Write data to the new volume named in the image's row.

        Raises:
            Fault: 400 if the size differs from `size_hint`, or 413 if it exceeds a limit.
        """
        try:
            stored = await self._image_store.store(
                row["volume_id"],
                self._enforce_quota(row, chunks, size_hint or 0),
                size_hint=size_hint or 0,
                size_max=self._service.settings.image_bytes_max,
            )
        except Refused as error:
            if error.code == "TooLarge":
                raise Fault(413, f"The incoming image is too large: {error.message}") from None
            raise
        if size_hint is not None and stored.size != size_hint:
            raise Fault(400, f"{size_hint} bytes were declared but {stored.size} were received")
        return stored

    async def _enforce_quota(
        self, row: ImageRow, chunks: AsyncIterator[bytes], declared_size: int
    ) -> AsyncIterator[bytes]:
        """Yield the chunks, raising Fault 413 once they exceed the project's quota."""
        count, quota_bytes = 0, 0.0
        async for chunk in chunks:
            count += len(chunk)
            if count > quota_bytes:
                async with self._service.database.read() as db:
                    quota_bytes = await limits.check_bytes(db, row, max(count, declared_size))
            await self._service.database.yield_to_writer()
            yield chunk

    async def screen_and_freeze(self, row: ImageRow, size: int) -> int | None:
        """Check the format of uploaded data, then snapshot its volume to make the data immutable.

        Returns:
            The image's virtual size in bytes, or None if it is unknown.

        Raises:
            Fault: 415 if the data is unsafe or does not match the declared format.
        """
        finding = await self._inspect_format(row, size)
        await self._image_store.freeze(row["volume_id"])
        return finding.virtual_size

    async def _inspect_format(self, row: ImageRow, size: int) -> Finding:
        disk = await self._image_store.view(row["volume_id"], frozen=False)
        try:
            finding = await inspect_volume(disk, size)
        finally:
            await disk.close()
        reason = rejection_reason(row["disk_format"], row["container_format"], finding)
        if reason is not None:
            log.warning("rejected the data of image %s: %s", row["id"], reason)
            raise Fault(415, reason)
        return finding


async def roll_back_upload(db: Connection, service: Service, job_row: JobRow) -> None:
    """Return the image to `queued` and discard the volume of this upload attempt."""
    row, volume_id = await images.get(db, job_row["subject_id"]), job_row["parameters"]["volume_id"]
    if row is not None and row["volume_id"] == volume_id:
        await images.update(
            db, row, service.now_us(), **NO_DATA_COLUMNS | {"status": states.QUEUED}
        )
    await job_queue.queue_discard(db, service, volume_id)


async def roll_back_abandoned(service: Service, job_row: JobRow) -> Finish:
    """Job handler that rolls back an upload after its process has died or hung.

    The upload request holds the job's lease while it runs, so a worker gets the job only after the
    request has lost that lease.
    """

    async def finish(db: Connection) -> None:
        await roll_back_upload(db, service, job_row)

    return finish


def initial_boot_form(row: ImageRow) -> str:
    """Return the value of the `boot_form` column for an image that just received its data.

    It is REQUESTED if the image's format needs conversion to raw, and otherwise unchanged.
    """
    source_format = boot_source_format(row["disk_format"], row["container_format"])
    return states.REQUESTED if source_format in CONVERTIBLE_FORMATS else row["boot_form"]


def digest_columns(stored: DataDigest) -> Partial[ImageRow]:
    """Return the image table's columns for the size and digests of stored data."""
    return {
        "size": stored.size,
        "checksum": stored.checksum,
        "os_hash_algo": HASH_ALGORITHM,
        "os_hash_value": stored.hash_value,
    }
