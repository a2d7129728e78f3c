"""Table of pending jobs for requests accepted with 202. See core/jobs/queue.py."""

from __future__ import annotations

from blockd.tables.metadata import metadata
from core.jobs.queue import job_table

job = job_table("block_job", metadata)
