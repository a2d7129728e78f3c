"""Job worker of the image service; see core/jobs/worker.py."""

from __future__ import annotations

from functools import partial

from core.errors import Refused
from core.http.download import Fetcher
from core.http.external_client import GuardedClient
from core.jobs.worker import Finish, JobHandler, Worker
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from imaged import job_queue, locations, removal, states
from imaged.content import ImageStore
from imaged.db import images, tasks
from imaged.ingest import hashing, upload
from imaged.ingest import importer as import_jobs
from imaged.ingest.conversion import Converter
from imaged.ingest.importer import Importer
from imaged.ingest.upload import Uploader
from imaged.service import Service
from imaged.tables.image import ImageRow
from imaged.tables.job import JobParameters, JobRow

CONCURRENT_JOBS = 8  # Concurrent jobs; one project may use half of the slots.


def create_worker(service: Service) -> tuple[Worker[Service, JobParameters], Uploader]:
    """Return this process's job worker, and the Uploader that runs uploads as its jobs."""
    handlers: dict[str, JobHandler[Service, JobParameters]] = {}
    worker = Worker(
        service, job_queue.JOBS, handlers, purge=tasks.delete_expired, concurrency=CONCURRENT_JOBS
    )
    image_store = ImageStore(service)
    uploader = Uploader(service, image_store, worker)
    http_client = GuardedClient(service.settings.networks(), service.settings.download_ports)
    importer = Importer(service, uploader, Fetcher(http_client))
    converter = Converter(service, image_store)

    handlers |= {
        job_queue.UPLOAD: JobHandler(upload.roll_back_abandoned),
        job_queue.IMPORT: JobHandler(importer.perform, import_jobs.on_failure),
        job_queue.CLONE: JobHandler(locations.clone_location, locations.on_clone_failure),
        job_queue.CONVERT: JobHandler(partial(_convert, converter), on_convert_failure),
        job_queue.HASH: JobHandler(hashing.hash_contents, hashing.on_failure),
        job_queue.REMOVE: JobHandler(removal.remove),
        job_queue.DISCARD: JobHandler(removal.discard),
    }
    return worker, uploader


async def _convert(converter: Converter, service: Service, job: JobRow) -> Finish:
    """Job handler that converts an image to raw format, so that volumes can be cloned from it.

    Raises:
        Refused: The image cannot be converted.
        Unavailable: The conversion should be retried later.
    """
    async with service.database.read() as db:
        row = await rows.by_id(db, images.TABLE, job["subject_id"])
    if row is None or row["status"] not in {*states.READABLE, states.DELETED}:
        raise Refused("Gone", "the image no longer exists")
    virtual_size = await converter.convert(row)

    async def finish(db: Connection) -> None:
        changes: Partial[ImageRow] = {"boot_form": states.READY, "virtual_size": virtual_size}
        await rows.update(db, images.TABLE, row["id"], changes)

    return finish


async def on_convert_failure(service: Service, db: Connection, job: JobRow, reason: str) -> None:
    """Record that an image's conversion to raw format failed. A later request retries it."""
    del service, reason
    await rows.update(db, images.TABLE, job["subject_id"], {"boot_form": states.IMPOSSIBLE})
