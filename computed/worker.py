"""Worker for the compute jobs of requests accepted with 202. See core/jobs/worker.py."""

from __future__ import annotations

from computed.db import servers
from computed.jobs.registry import HANDLERS
from computed.purge import purge_expired
from computed.service import Service
from computed.tables.job import JobParameters
from core.jobs.worker import Worker

# Concurrent jobs, at most half per project. Most of them just wait for hosts.
CONCURRENT_JOBS = 128


def create_worker(service: Service) -> Worker[Service, JobParameters]:
    """Create the compute job worker for this process."""
    return Worker(service, servers.JOBS, HANDLERS, purge=purge_expired, concurrency=CONCURRENT_JOBS)
