"""The damaged data that this process could not read from any replica, for metrics and `doctor`."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from core.errors import Corrupt
from core.observability.metric_catalog import DAMAGED_DATA, Sample

# Values of the label `kind`.
QUEUE_LOG, QUEUE_MESSAGES = "queue_log", "queue_messages"
TELEMETRY, TELEMETRY_POINTS, VOLUME = "telemetry", "telemetry_points", "volume"

REPORT_LIFETIME_S = 3600.0
REPORTS_MAX = 100


class DamageReports:
    """The most recent failed reads. A report ends an hour after its last failure."""

    def __init__(self) -> None:
        self._reported_s: dict[tuple[str, str], float] = {}  # By kind and ID, oldest first.

    def report(self, kind: str, resource_id: str = "") -> None:
        """Record that data is damaged."""
        self._reported_s.pop((kind, resource_id), None)
        self._reported_s[kind, resource_id] = asyncio.get_running_loop().time()
        if len(self._reported_s) > REPORTS_MAX:
            del self._reported_s[next(iter(self._reported_s))]

    @contextmanager
    def watch(self, kind: str, resource_id: str = "") -> Iterator[None]:
        """Report damage if the block raises Corrupt. The error propagates."""
        try:
            yield
        except Corrupt:
            self.report(kind, resource_id)
            raise

    def samples(self) -> list[Sample]:
        """Return one sample for each current report."""
        since_s = asyncio.get_running_loop().time() - REPORT_LIFETIME_S
        current = (key for key, time_s in self._reported_s.items() if time_s > since_s)
        return [DAMAGED_DATA.sample(1, *key) for key in current]


DAMAGE = DamageReports()
