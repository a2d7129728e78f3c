"""Image locations: zero-copy cloning between images and volumes.

An image that is given a volume snapshot clones its own volume from it. A job does this; it is
queued in the requesting transaction and survives restarts. Each attempt stores a new volume name in
the image's row before it creates that volume.

The image ends up `active`, or waits for verification if a hash was supplied. It is `killed` if the
snapshot is unavailable or the project's quota is exceeded.
"""

from __future__ import annotations

import asyncio
import logging
import re
from typing import Any

import msgspec

from core.api.fault import Fault, bad_request, conflict
from core.auth.identity import Identity
from core.jobs.worker import Finish
from core.sql import rows
from core.sql.callbacks import Event
from core.sql.database import Connection
from core.sql.table import Partial
from imaged import job_queue, limits, quota, states
from imaged.content import HASH_ALGORITHM, SCHEME, ImageStore, location_url, raw_volume_id
from imaged.db import images, tasks
from imaged.formats.detect import CONVERTIBLE_FORMATS, boot_source_format
from imaged.ingest.conversion import INSTALL_HINT, is_installed
from imaged.ingest.upload import NO_DATA_COLUMNS
from imaged.service import STORE, Service
from imaged.tables.image import ImageRow
from imaged.tables.job import JobParameters, JobRow
from imaged.tables.task import TaskInput

log = logging.getLogger("ringstack.imaged")

LOCAL_URL = re.compile(re.escape(SCHEME) + r"([A-Za-z0-9_-]{1,64})/([A-Za-z0-9_-]{1,64})")
POLL_EVERY_S = 0.2
# An accepted request for a volume from an image succeeds even if the image is deleted meanwhile
# (`registry.check_not_in_use`).
READABLE_STATUSES = frozenset({states.ACTIVE, states.DELETED})


class Location(msgspec.Struct, frozen=True):
    """Location of an image's data: the IDs of a volume and of its snapshot."""

    volume_id: str
    snapshot_id: str

    @property
    def url(self) -> str:
        """The location as a `ringstack://` URL."""
        return location_url(self.volume_id, self.snapshot_id)


def parse_location(url: str) -> Location | None:
    """Parse a `ringstack://VOLUME/SNAPSHOT` URL, or return None if `url` has another form."""
    match = LOCAL_URL.fullmatch(url)
    return None if match is None else Location(match[1], match[2])


async def start_clone(
    db: Connection,
    service: Service,
    row: ImageRow,
    source: Location,
    *,
    identity: Identity,
    request_id: str = "",
    validation: str | None = None,
) -> None:
    """Start filling a queued image from a snapshot.

    `validation` is an optional SHA-512 to verify before activation.

    Raises:
        Fault: 400 if the image is not bare and raw, or 409 if it is not queued or has a task.
    """
    if row["status"] != states.QUEUED or row["task_id"]:
        raise conflict("Only images with status queued can be given a location.")
    if row["container_format"] != "bare" or row["disk_format"] != "raw":
        raise bad_request(
            "An image created from a volume must have container format bare and disk format raw."
        )
    task_input: TaskInput = {
        "image_id": row["id"],
        "loc_url": source.url,
        "validation_data": validation,
    }
    task = tasks.new_row(service, tasks.LOCATION, task_input, identity, request_id)
    await rows.insert(db, tasks.TABLE, {**task, "image_id": row["id"]})
    await images.transition(db, row, states.IMPORTING, task["created_us"], task_id=task["id"])
    parameters = JobParameters(task_id=task["id"], url=source.url, waits=validation is not None)
    await job_queue.add(db, service, job_queue.CLONE, row["id"], row["owner"], **parameters)


async def clone_location(service: Service, job: JobRow) -> Finish:
    """Job handler that fills an image by cloning the volume snapshot given as its location.

    Each attempt at the job clones into a new volume, and discards the previous attempt's volume.

    Raises:
        Refused: The snapshot cannot be used.
        Unavailable: Storage is temporarily unavailable.
    """
    params, image_store = job["parameters"], ImageStore(service)
    source = parse_location(params["url"])
    assert source is not None, "the URL was validated when the job was created"
    async with service.database.write() as db:
        row = await images.require(db, job["subject_id"])
        # Delete the volume of an earlier attempt, if any.
        await job_queue.queue_discard(db, service, row["volume_id"])
        volume_id = service.new_volume_id()
        await rows.update(db, images.TABLE, row["id"], {"volume_id": volume_id})
    async with job_queue.discard_on_abort(service, volume_id):
        size = await image_store.clone_snapshot(volume_id, source.volume_id, source.snapshot_id)

    async def finish(db: Connection) -> None:
        current = await images.get(db, row["id"])
        if current is None:
            return
        try:  # The size starts to count now, and other images may have used up the quota.
            await limits.check_quota(db, current["owner"], {quota.SIZE: quota.mib(size)})
        except Fault as fault:
            await on_clone_failure(service, db, job, fault.message)
            return
        status = states.IMPORTING if params["waits"] else states.ACTIVE
        changes: Partial[ImageRow] = {"status": status, "task_id": None, "size": size}
        changes |= {"virtual_size": size, "os_hash_algo": HASH_ALGORITHM}
        await images.update(db, current, service.now_us(), **changes)
        await rows.update(db, tasks.TABLE, params["task_id"], {"status": states.PROCESSING})
        await job_queue.add(db, service, job_queue.HASH, row["id"], row["owner"])
        await service.callbacks.notify(db, "image", Event.AFTER_UPDATE, [row["id"]])

    return finish


async def on_clone_failure(service: Service, db: Connection, job: JobRow, reason: str) -> None:
    """Mark the image as killed and record the reason in its task."""
    log.warning("could not populate image %s: %s", job["subject_id"], reason)
    now_us = service.now_us()
    await tasks.finish(db, job["parameters"]["task_id"], now_us, message=reason)
    row = await images.get(db, job["subject_id"])
    if row is not None:
        await job_queue.queue_discard(db, service, row["volume_id"])
        changes = NO_DATA_COLUMNS | {"status": states.KILLED, "task_id": None}
        await images.update(db, row, now_us, **changes)
        await service.callbacks.notify(db, "image", Event.AFTER_UPDATE, [row["id"]])


async def request_boot_form(db: Connection, service: Service, row: ImageRow) -> None:
    """Queue a job that converts an active image to raw format (its boot form)."""
    await rows.update(db, images.TABLE, row["id"], {"boot_form": states.REQUESTED})
    await job_queue.add(db, service, job_queue.CONVERT, row["id"], row["owner"])


async def wait_for_boot_form(service: Service, row: ImageRow) -> ImageRow:
    """Wait until an image's data is available in raw format, and return the image's current row.

    The conversion is started if necessary and may take minutes. If the image is neither active nor
    deleted, return `row` at once.

    Raises:
        Fault: 404 if the image is removed meanwhile, or 409 if it cannot be converted.
    """
    if row["status"] not in READABLE_STATUSES:
        return row
    pending = boot_form_state(row, retry_failed=True) == states.REQUESTED
    while pending:
        if row["boot_form"] != states.REQUESTED:
            async with service.database.write() as db:
                await request_boot_form(db, service, row)
        await asyncio.sleep(POLL_EVERY_S)
        async with service.database.read() as db:
            current = await rows.by_id(db, images.TABLE, row["id"])
        if current is None:
            raise images.image_not_found(row["id"])
        row, pending = current, boot_form_state(current) == states.REQUESTED
    if boot_form_state(row) == states.IMPOSSIBLE:
        raise conflict(_no_boot_form_reason(row))
    return row


def boot_form_state(row: ImageRow, *, retry_failed: bool = False) -> str:
    """Return whether an image's data is available in raw format (its boot form).

    The result is READY, REQUESTED if a conversion is still needed, or IMPOSSIBLE. With
    `retry_failed`, a failed conversion counts as REQUESTED so that it is retried.
    """
    source_format = boot_source_format(row["disk_format"], row["container_format"])
    if source_format is None:
        return states.IMPOSSIBLE
    if source_format == "raw":
        return states.READY
    is_final = row["boot_form"] == states.READY or (
        row["boot_form"] == states.IMPOSSIBLE and not retry_failed
    )
    return row["boot_form"] if is_final else states.REQUESTED


def _no_boot_form_reason(row: ImageRow) -> str:
    source_format = boot_source_format(row["disk_format"], row["container_format"])
    if source_format in CONVERTIBLE_FORMATS and not is_installed():
        return INSTALL_HINT
    return "The image cannot be converted to raw format, so no volume can be created from it."


def boot_location(row: ImageRow) -> Location | None:
    """Return the snapshot with an image's data in raw format, from which volumes are cloned.

    Return None if the image has no data, has not been converted to raw, or is deactivated.
    """
    if row["status"] not in READABLE_STATUSES or not row["volume_id"]:
        return None
    if boot_source_format(row["disk_format"], row["container_format"]) == "raw":
        return Location(row["volume_id"], row["volume_id"])
    if row["boot_form"] == states.READY:
        return Location(raw_volume_id(row["volume_id"]), row["volume_id"])
    return None


def render_locations(row: ImageRow) -> list[dict[str, Any]]:
    """Return the API representation of an image's locations, or [] unless it is active.

    The first entry is the original data. A second entry is the raw-format copy, if there is one. In
    each entry, `metadata.form` is the disk format.
    """
    if row["status"] != states.ACTIVE or not row["volume_id"]:
        return []
    form = row["disk_format"] or "raw"
    volume_id, size = row["volume_id"], row["size"]
    metadata = {"store": STORE, "form": form, "size": size}
    entries = [{"url": location_url(volume_id, volume_id), "metadata": metadata}]
    if boot_source_format(row["disk_format"], row["container_format"]) == "raw":
        metadata["form"] = "raw"
    elif row["boot_form"] == states.READY:
        raw = {"store": STORE, "form": "raw", "size": row["virtual_size"]}
        entries.append({"url": location_url(raw_volume_id(volume_id), volume_id), "metadata": raw})
    return entries
