"""Does what block storage promised with 202; see core/jobs/worker.py."""

from __future__ import annotations

from blockd.db import job_queue, messages
from blockd.jobs.registry import HANDLERS
from blockd.service import Service
from core.jobs.worker import Worker


def worker_of(service: Service) -> Worker[Service]:
    """One process's share of the work."""
    return Worker(service, job_queue.JOBS, HANDLERS, tidy=messages.forget_before)
