"""Table of orchestration jobs, which outlive their requests."""

from __future__ import annotations

from typing import TypedDict

from core.jobs.queue import job_table
from ringstack.services.orchestration.tables.metadata import metadata


class JobParameters(TypedDict, total=False):
    """The parameters of orchestration jobs."""

    after_event: int  # The number of the last event that the event sinks do not need.


job = job_table("stack_job", metadata, JobParameters)
