"""Table of the image service's pending jobs; see core/jobs/queue.py."""

from __future__ import annotations

from core.jobs.queue import job_table
from imaged.tables.metadata import metadata

job = job_table("image_job", metadata)
