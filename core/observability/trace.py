"""Request tracing, which records the start and end of each call that a request makes.

The current trace is found through a context variable. It is logged only for slow requests
(`core.http.request_recorder`). Tracing costs about a microsecond per call, and nothing for
background work.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from operator import attrgetter
from typing import Generic, TypeVar

T = TypeVar("T")

CALLS_MAX = 100  # Maximum calls recorded per trace.
PERIODS = 33  # A full trace keeps two calls from each of this many periods.
NOTES_MAX = 20


class Call:
    """One call made for a request.

    `device` is a ring device number, or -1. Times are loop times. `ended_s` is 0 until the reply
    arrives, or until the caller abandons the call.
    """

    __slots__ = ("began_s", "device", "ended_s", "is_abandoned", "operation", "target")

    def __init__(self, operation: str | int, target: str, device: int, began_s: float) -> None:
        self.operation = operation
        self.target = target
        self.device = device
        self.began_s = began_s
        self.ended_s = 0.0
        self.is_abandoned = False


class TimedReply(Generic[T]):
    """A reply callback that also records the end of its call."""

    __slots__ = ("_call", "_now", "_reply")

    def __init__(self, call: Call, now: Callable[[], float], reply: Callable[[T], None]) -> None:
        self._call = call
        self._now = now
        self._reply = reply

    def __call__(self, result: T) -> None:
        """Record the arrival of the reply, and pass it on."""
        self._call.ended_s = self._now()
        self._reply(result)

    def abandon(self) -> None:
        """Record that the caller has stopped waiting, for example because it has a quorum."""
        self._call.ended_s, self._call.is_abandoned = self._now(), True


class Trace:
    """The calls of one request.

    `is_over` is set once the response is ready, and later background work is not recorded.
    """

    __slots__ = ("calls", "is_over", "long_poll_s", "notes", "now", "omitted_count")

    def __init__(self) -> None:
        self.now = asyncio.get_running_loop().time
        self.calls: list[Call] = []
        self.omitted_count = 0  # Calls that were dropped to respect `CALLS_MAX`.
        self.notes: list[str] = []  # Explanations of the outcome, for operators.
        self.is_over = False
        self.long_poll_s = 0.0  # Time spent in a long poll that the client requested.

    def begin(self, operation: str | int, target: str, device: int = -1) -> Call | None:
        """Record the start of a call; return None if the trace is over."""
        if self.is_over:
            return None
        if len(self.calls) == CALLS_MAX:
            self._drop_short_calls()
        call = Call(operation, target, device, self.now())
        self.calls.append(call)
        return call

    def _drop_short_calls(self) -> None:
        """Keep the longest finished call and the oldest pending call of each period.

        The trace then still covers the whole request.
        """
        start_s = self.calls[0].began_s
        period_s = (self.calls[-1].began_s - start_s) / PERIODS or 1.0
        call_by_period: dict[tuple[int, bool], Call] = {}
        for call in self.calls:
            key = int((call.began_s - start_s) / period_s), not call.ended_s
            other = call_by_period.setdefault(key, call)
            if call.ended_s - call.began_s > other.ended_s - other.began_s:
                call_by_period[key] = call
        self.omitted_count += len(self.calls) - len(call_by_period)
        self.calls = sorted(call_by_period.values(), key=attrgetter("began_s"))

    def timed(
        self, reply: Callable[[T], None], operation: int, target: str, device: int
    ) -> Callable[[T], None]:
        """Wrap a reply callback so that it also records the reply's arrival time."""
        call = self.begin(operation, target, device)
        return reply if call is None else TimedReply(call, self.now, reply)


def note(text: str) -> None:
    """Add an explanation of the current request's outcome to the log for operators.

    Clients never see it.
    """
    trace = TRACE.get()
    if trace is not None and not trace.is_over and len(trace.notes) < NOTES_MAX:
        trace.notes.append(text)


TRACE: ContextVar[Trace | None] = ContextVar("trace", default=None)


class Span:
    """A context manager that records a call in the current request's trace, if any.

    An example is `async with Span("GET /v1/a", "objects")`.
    """

    __slots__ = ("_call", "_operation", "_target")

    def __init__(self, operation: str, target: str) -> None:
        self._operation = operation
        self._target = target
        self._call: Call | None = None

    async def __aenter__(self) -> None:
        trace = TRACE.get()
        if trace is not None:
            self._call = trace.begin(self._operation, self._target)

    async def __aexit__(self, *_: object) -> None:
        if self._call is not None:
            self._call.ended_s = asyncio.get_running_loop().time()
