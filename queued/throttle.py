"""Limits on the requests of each project, so that a flood cannot starve other projects."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from core.errors import Unavailable
from core.settings.queue import QueueSettings


class Throttled(Unavailable):
    """The caller's project has exceeded a request limit. The request had no effect."""

    def __init__(self, limit: str) -> None:
        super().__init__("Throttled", f"The project has exceeded its limit of {limit}.")


class _Usage:
    def __init__(self, tokens: float, now_s: float) -> None:
        self.tokens = tokens
        self.refilled_s = now_s
        self.requests = 0
        self.polls = 0


class Throttle:
    """A token bucket for each project, and counts of its requests in progress.

    A request is charged to the caller's project, so that a stranger cannot use up the limits of a
    queue's owner.
    """

    def __init__(self, settings: QueueSettings) -> None:
        self._settings = settings
        self._usage: dict[str, _Usage] = {}
        self.rejected = 0

    @contextmanager
    def admit(self, project_id: str, *, is_long_poll: bool = False) -> Iterator[None]:
        """Count a request while the block runs, or raise Throttled."""
        usage = self._refilled(project_id)
        if limit := self._exceeded_limit(usage, is_long_poll=is_long_poll):
            self.rejected += 1
            raise Throttled(limit)
        usage.tokens -= 1
        usage.polls += is_long_poll
        usage.requests += not is_long_poll
        try:
            yield
        finally:
            usage.polls -= is_long_poll
            usage.requests -= not is_long_poll

    def forget_idle(self) -> None:
        """Free the memory of projects that have no request in progress and a full bucket."""
        for project_id in list(self._usage):
            usage = self._refilled(project_id)
            if not usage.requests + usage.polls and usage.tokens >= self._settings.requests_per_s:
                del self._usage[project_id]

    def _refilled(self, project_id: str) -> _Usage:
        now_s, rate = asyncio.get_running_loop().time(), self._settings.requests_per_s
        usage = self._usage.get(project_id)
        if usage is None:
            usage = self._usage[project_id] = _Usage(rate, now_s)
        usage.tokens = min(rate, usage.tokens + (now_s - usage.refilled_s) * rate)
        usage.refilled_s = now_s
        return usage

    def _exceeded_limit(self, usage: _Usage, *, is_long_poll: bool) -> str:
        settings = self._settings
        if usage.tokens < 1:
            return f"{settings.requests_per_s} requests per second"
        if is_long_poll and usage.polls >= settings.waiting_receivers:
            return f"{settings.waiting_receivers} waiting receivers"
        if not is_long_poll and usage.requests >= settings.concurrent_requests:
            return f"{settings.concurrent_requests} concurrent requests"
        return ""
