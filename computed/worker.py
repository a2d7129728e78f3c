"""Worker for the compute jobs of requests accepted with 202. See core/jobs/worker.py."""

from __future__ import annotations

from computed.db import servers
from computed.jobs.registry import HANDLERS
from computed.purge import forget
from computed.service import Service
from core.jobs.worker import Worker

# Concurrent jobs, at most half per project. Most of them just wait for hosts.
SIDE_BY_SIDE = 128


def worker_of(service: Service) -> Worker[Service]:
    """Create the compute job worker for this process."""
    return Worker(service, servers.JOBS, HANDLERS, tidy=forget, side_by_side=SIDE_BY_SIDE)
