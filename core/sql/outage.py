"""Liveness of hosts across outages of the control plane. Pure.

Hosts prove that they are alive with heartbeats, which the API process stores in the database. No
heartbeat can be stored while the database or the API process is down. That time must not count
against the hosts: the scheduler would find no host, and evacuation from a running host would be
accepted.
"""

from __future__ import annotations

PROBE_INTERVAL_S = 2.0
PROBE_GAP_US = 6_000_000
"""A longer gap between two successful probes of the database is an outage."""

HEARTBEAT_TIMEOUT_US = 15_000_000
"""A host whose last heartbeat is older than this is down."""


class OutageTracker:
    """The latest period in which this process could not store heartbeats.

    All times are microseconds since 1970 UTC, by the database's clock.
    """

    def __init__(self) -> None:
        self._start_us = 0
        self._end_us = 0
        self._last_probe_us: int | None = None

    def record(self, start_us: int, end_us: int) -> None:
        """Record an outage.

        If it began within `HEARTBEAT_TIMEOUT_US` of the end of the previous outage, the two are
        merged, because hosts may not have sent a heartbeat in between.
        """
        self._start_us, self._end_us = self._merged(start_us, end_us)

    def record_probe(self, now_us: int) -> None:
        """Record a successful probe of the database.

        A gap between probes reveals outages that raise no error, for example a frozen database
        server or a suspended API process.
        """
        self._start_us, self._end_us = self._latest(now_us)
        self._last_probe_us = now_us

    def heartbeat_age_us(self, heartbeat_us: int, now_us: int) -> int:
        """Return the age of a host's last heartbeat, allowing for the latest outage.

        If the host was up when the outage began and has sent no heartbeat since it ended, the age
        counts from the end of the outage. A host that was already down gets no such allowance.
        """
        start_us, end_us = self._latest(now_us)
        if start_us - HEARTBEAT_TIMEOUT_US < heartbeat_us < end_us:
            return now_us - end_us
        return now_us - heartbeat_us

    def _latest(self, now_us: int) -> tuple[int, int]:
        # A request can reach the recovered database before the next probe does.
        if self._last_probe_us is not None and now_us - self._last_probe_us > PROBE_GAP_US:
            return self._merged(self._last_probe_us, now_us)
        return self._start_us, self._end_us

    def _merged(self, start_us: int, end_us: int) -> tuple[int, int]:
        if start_us - self._end_us < HEARTBEAT_TIMEOUT_US:
            return min(start_us, self._start_us), max(end_us, self._end_us)
        return start_us, end_us
