"""Import tasks, which turn staged or downloaded data into an active image.

The task is the API's view of an import; its job persists across process restarts. An import is
attempted only once. If its process dies, the import fails and the image returns to a state from
which a new import can start.
"""

from __future__ import annotations

from collections.abc import AsyncIterator

from core.api.fault import Fault, conflict
from core.errors import Refused, RingstackError
from core.http.download import Download, Fetcher
from core.jobs.worker import Finish
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from imaged import job_queue, limits, quota, states
from imaged.attributes import split_attributes
from imaged.db import images, tasks
from imaged.ingest.upload import (
    NO_DATA_COLUMNS,
    Uploader,
    deleted_during_upload,
    digest_columns,
    initial_boot_form,
)
from imaged.service import STORE, Service
from imaged.tables.image import ImageRow
from imaged.tables.job import JobRow
from imaged.tables.task import TaskRow

DIRECT, WEB, COPY = "glance-direct", "web-download", "copy-image"
METHODS = (DIRECT, WEB, COPY)
WORKER_DIED = "the worker process died"
PROGRESS_EVERY_US = 2_000_000
MIB = 1 << 20
# Statuses of an image that is waiting for data or for an import.
WAITING = frozenset({states.IMPORTING, states.QUEUED, states.UPLOADING})


class Importer:
    """Job handler for import tasks."""

    def __init__(self, service: Service, uploader: Uploader, fetcher: Fetcher) -> None:
        self._service = service
        self._uploader = uploader
        self._fetcher = fetcher

    async def perform(self, service: Service, job: JobRow) -> Finish:
        """Run a job's import task. Every failure is raised as Refused."""
        if job["attempts"] > 1:
            raise Refused("Died", WORKER_DIED)
        task_id = job["parameters"]["task_id"]
        async with service.database.write() as db:
            changes: Partial[TaskRow] = {
                "status": states.PROCESSING,
                "updated_us": service.now_us(),
            }
            await rows.update(db, tasks.TABLE, task_id, changes)
            task = await rows.by_id(db, tasks.TABLE, task_id)
        if task is None:
            raise Refused("NoTask", "the import task no longer exists")
        try:
            return await self._import(job, task)
        except Refused:
            raise
        except RingstackError as error:
            raise Refused(error.code, error.message) from None

    async def _import(self, job: JobRow, task: TaskRow) -> Finish:
        if task["type"] == tasks.LEGACY:
            image = await self._new_image(task)
            url, method = task["input"]["import_from"], WEB
        else:
            method = task["input"]["import_req"]["method"]["name"]
            url = task["input"]["import_req"]["method"].get("uri", "")
            image = await self._start_import(task["image_id"] or "", is_download=method == WEB)
        if method != WEB:
            virtual_size = await self._uploader.screen_and_freeze(image, image["size"] or 0)
            return self._activation_callback(job, image, {"virtual_size": virtual_size})
        async with job_queue.discard_on_abort(self._service, image["volume_id"]):
            async with self._fetcher.open(url) as download:
                chunks = with_progress(self._service, task["id"], download)
                stored = await self._uploader.store_data(image, chunks, download.length)
            virtual_size = await self._uploader.screen_and_freeze(image, stored.size)
        return self._activation_callback(
            job, image, {**digest_columns(stored), "virtual_size": virtual_size}
        )

    def _activation_callback(
        self, job: JobRow, image: ImageRow, content_columns: Partial[ImageRow]
    ) -> Finish:
        service, image_id, task_id = self._service, image["id"], job["parameters"]["task_id"]

        async def finish(db: Connection) -> None:
            row, now_us = await images.get(db, image_id), service.now_us()
            if row is None:
                await job_queue.queue_discard(db, service, image["volume_id"])
                await tasks.finish(
                    db, task_id, now_us, message=deleted_during_upload(image_id).message
                )
                return
            # The size starts to count now, and other images may have used up the quota.
            if (size := content_columns.get("size")) is not None:
                try:
                    await limits.check_bytes(db, row, size)
                except Fault as fault:
                    await on_failure(service, db, job, fault.message)
                    return
            changes: Partial[ImageRow] = {
                "status": states.ACTIVE,
                "boot_form": initial_boot_form(row),
                **content_columns,
            }
            changes |= {"task_id": None, "failed_import": ""}
            await images.update(db, row, now_us, **changes)
            if changes["boot_form"] == states.REQUESTED:
                await job_queue.add(db, service, job_queue.CONVERT, image_id, row["owner"])
            await tasks.finish(db, task_id, now_us, result={"image_id": image_id})

        return finish

    async def _start_import(self, image_id: str, *, is_download: bool) -> ImageRow:
        """Set the image's status to `importing` and return its row.

        For a download, assign a new volume ID to the image. For staged data, check that the data
        fits in the project's image size quota.
        """
        async with self._service.database.write() as db:
            row = await images.require(db, image_id)
            if is_download and row["status"] != states.QUEUED:
                raise conflict(f"Image {image_id} has received data from another request.")
            if not is_download:
                await limits.check_quota(
                    db, row["owner"], {quota.SIZE: quota.mib(row["size"] or 0)}
                )
            volume: Partial[ImageRow] = (
                {"volume_id": self._service.new_volume_id()} if is_download else {}
            )
            now_us = self._service.now_us()
            return await images.transition(db, row, states.IMPORTING, now_us, **volume)

    async def _new_image(self, task: TaskRow) -> ImageRow:
        base, properties = split_attributes(task["input"]["image_properties"])
        image_id = str(base.pop("id", None) or self._service.new_id()).lower()
        base.setdefault("container_format", "bare")
        base.setdefault("owner", task["owner"])
        row = images.new_row(
            image_id, self._service.now_us(), **base, properties=properties, task_id=task["id"]
        )
        row["disk_format"] = base.get("disk_format", task["input"]["import_from_format"])
        async with self._service.database.write() as db:
            await images.create(db, row)
            await rows.update(db, tasks.TABLE, task["id"], {"image_id": image_id})
        return await self._start_import(image_id, is_download=True)


async def with_progress(service: Service, task_id: str, download: Download) -> AsyncIterator[bytes]:
    """Yield a download's chunks, updating the task's progress every two seconds.

    Glance reports progress in the same way.
    """
    count, last_report_us = 0, service.now_us()
    async for chunk in download.chunks:
        yield chunk
        count += len(chunk)
        now_us = service.now_us()
        if now_us - last_report_us < PROGRESS_EVERY_US:
            continue
        last_report_us = now_us
        total_suffix = f" of {download.length // MIB}" if download.length else ""
        changes: Partial[TaskRow] = {
            "message": f"Copied {count // MIB}{total_suffix} MiB",
            "updated_us": now_us,
        }
        async with service.database.write() as db:
            await rows.update(db, tasks.TABLE, task_id, changes)


async def on_failure(service: Service, db: Connection, job: JobRow, reason: str) -> None:
    """Record the failure in the task. Keep staged data for a retry, but discard downloaded data."""
    task = await rows.by_id(db, tasks.TABLE, job["parameters"]["task_id"])
    if task is None:
        return
    now_us = service.now_us()
    await tasks.finish(db, task["id"], now_us, message=reason)
    row = await images.get(db, task["image_id"] or "")
    if row is None or row["task_id"] != task["id"]:
        return
    changes: Partial[ImageRow] = {"task_id": None}
    if row["status"] in WAITING:  # Otherwise a direct upload is in progress or has finished.
        changes["failed_import"] = STORE
    if row["status"] == states.IMPORTING and row["size"] is not None:
        changes["status"] = states.UPLOADING
    elif row["status"] == states.IMPORTING:
        await job_queue.queue_discard(db, service, row["volume_id"])
        changes |= {"status": states.QUEUED, **NO_DATA_COLUMNS}
    await images.update(db, row, now_us, **changes)
