"""Limits on the requests of each project, so that a flood cannot starve other projects."""

from __future__ import annotations

import asyncio
import types
from collections.abc import Callable, Coroutine, Generator, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

from core.errors import Unavailable
from core.observability.request_scope import current_context
from core.settings.queue import QueueSettings

T = TypeVar("T")

PAYER = "payer"  # A key of `Request.context`: the project that pays for the request's CPU time.
SLOW_STEP_S = 0.002  # A request's token covers shorter stretches of computation.
CPU_SHARE = 0.5  # The share of the daemon's CPU time that a project's slow steps may take.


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

    A request is charged to the caller's project, so that another project cannot use up the limits
    of a queue's owner.
    """

    def __init__(self, settings: QueueSettings) -> None:
        self._settings = settings
        self._usage: dict[str, _Usage] = {}
        self.rejected = 0

    def check(self, project_id: str) -> None:
        """Make a project the payer of the current request, or raise Throttled if it has no token.

        Call this before parsing a body.
        """
        current_context()[PAYER] = project_id
        self._with_token(project_id)

    def take(self, project_id: str) -> None:
        """Take one token of a project, or raise Throttled."""
        self._with_token(project_id).tokens -= 1

    @types.coroutine
    def metered(
        self, request: Coroutine[Any, Any, T], cpu_s: Callable[[], float]
    ) -> Generator[Any, Any, T]:
        """Await a request's handler, and deduct its slow steps from the tokens of its payer."""
        resume: Callable[[Any], Any] = request.send
        value: Any = None
        while True:
            started_s = cpu_s()
            try:
                awaited = resume(value)
            except StopIteration as stop:
                result: T = stop.value
                return result
            finally:
                used_s = cpu_s() - started_s
                if used_s >= SLOW_STEP_S and (payer := current_context().get(PAYER)):
                    cost = used_s / CPU_SHARE * self._settings.requests_per_s
                    self._refilled(payer).tokens -= cost
            try:
                resume, value = request.send, (yield awaited)
            except BaseException as error:  # The handler gets every error, such as a cancellation.
                resume, value = request.throw, error

    @contextmanager
    def admit(self, project_id: str, *, is_long_poll: bool = False) -> Iterator[None]:
        """Count a request while the block runs, or raise Throttled."""
        current_context()[PAYER] = project_id
        usage = self._with_token(project_id)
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

    def _with_token(self, project_id: str) -> _Usage:
        usage = self._refilled(project_id)
        if usage.tokens < 1:
            self.rejected += 1
            rate = self._settings.requests_per_s
            raise Throttled(f"{rate} requests per second, where a costly request counts as several")
        return usage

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
        if is_long_poll and usage.polls >= settings.waiting_receivers:
            return f"{settings.waiting_receivers} waiting receivers"
        if not is_long_poll and usage.requests >= settings.concurrent_requests:
            return f"{settings.concurrent_requests} concurrent requests"
        return ""
