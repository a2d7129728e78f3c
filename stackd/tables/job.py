"""Table of orchestration jobs, which outlive their requests."""

from __future__ import annotations

from core.jobs.queue import NoParameters, job_table
from stackd.tables.metadata import metadata

job = job_table("stack_job", metadata, NoParameters)
