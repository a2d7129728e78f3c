"""Worker for the jobs of requests accepted with 202. See core/jobs/worker.py."""

from __future__ import annotations

from blockd.db import job_queue, messages
from blockd.jobs.registry import HANDLERS
from blockd.service import Service
from blockd.tables.job import JobParameters
from core.jobs.worker import Worker


def create_worker(service: Service) -> Worker[Service, JobParameters]:
    """Create the block storage job worker for this process."""
    return Worker(service, job_queue.JOBS, HANDLERS, purge=messages.purge_expired)
