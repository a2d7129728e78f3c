"""Does what servers were promised with 202; see core/jobs/worker.py."""

from __future__ import annotations

from computed.db import servers
from computed.jobs.registry import HANDLERS
from computed.purge import forget
from computed.service import Service
from core.jobs.worker import Worker

SIDE_BY_SIDE = 128  # half of it for one project; most of it waits for hosts


def worker_of(service: Service) -> Worker[Service]:
    """One process's share of the work."""
    return Worker(service, servers.JOBS, HANDLERS, tidy=forget, side_by_side=SIDE_BY_SIDE)
