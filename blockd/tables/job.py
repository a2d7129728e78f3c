"""Table of pending jobs for requests accepted with 202. See core/jobs/queue.py."""

from __future__ import annotations

from typing import TypedDict

from blockd.tables.metadata import metadata
from core.jobs import queue
from core.json_types import JsonObject


class JobParameters(TypedDict, total=False):
    """The parameters of block storage jobs. Comments name the job kinds, without `volume.`."""

    source: str  # create: empty, image, snapshot or volume. `copy` has the keys of `create`.
    engine_id: str  # create: the source. reimage: the new contents. put_back: the target.
    engine_snapshot_id: str  # create, revert
    time_us: int  # create: the point in time of the source volume.
    filesystem: JsonObject  # create: the fields of a `Filesystem`.
    image_id: str  # create, reimage, upload
    image_metadata: dict[str, str]  # reimage
    event: str  # refuse: the event of the user message.
    reason: str  # refuse
    size: int  # extend: the new size in GiB.
    unmarked: bool  # extend, reimage: a failure sets no error status.
    status: str  # unstick: the status to reset.
    pin: str  # unpin, put_back
    owner: str | None  # revert, put_back, backup.restore: the volume's last writer.
    own: str  # put_back: the writer name of the failed restore.
    snapshot_id: str | None  # revert, backup.create (None for a backup of the volume itself)
    volume_id: str  # backup.create, backup.restore
    about: JsonObject  # backup.create: the fields of `VolumeAttributes`.
    fresh: bool  # backup.restore: the job also creates the volume.


JobRow = queue.JobRow[JobParameters]
job = queue.job_table("block_job", metadata, JobParameters)
