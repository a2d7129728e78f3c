"""Table of the image service's pending jobs; see core/jobs/queue.py."""

from __future__ import annotations

from typing import TypedDict

from core.jobs import queue
from imaged.tables.metadata import metadata


class JobParameters(TypedDict, total=False):
    """The parameters of image jobs. Each comment names the job kinds that have the key."""

    volume_id: str  # image.intake
    task_id: str  # image.import, image.adopt
    url: str  # image.adopt: the location to clone.
    waits: bool  # image.adopt: the image stays `importing` until its hash is verified.


JobRow = queue.JobRow[JobParameters]
job = queue.job_table("image_job", metadata, JobParameters)
