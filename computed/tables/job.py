"""Table of pending jobs for requests accepted with 202; see core/jobs/queue.py."""

from __future__ import annotations

from computed.tables.metadata import metadata
from core.jobs.queue import job_table

job = job_table("compute_job", metadata)
