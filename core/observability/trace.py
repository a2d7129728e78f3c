"""Request tracing, which records the start and end of each call that a request makes.

The current trace is found through a context variable. It is logged only for slow requests
(`core.http.request_recorder`). Tracing costs at most a microsecond per call, and nothing for
background work.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from typing import TypeVar

T = TypeVar("T")

CALLS_MAX = 100  # Maximum calls recorded per trace.
NOTES_MAX = 20


class Call:
    """One call made for a request.

    `device` is a ring device number, or -1. Times are loop times, and `ended_s` is 0 until the
    reply arrives.
    """

    __slots__ = ("began_s", "device", "ended_s", "operation", "target")

    def __init__(self, operation: str | int, target: str, device: int, began_s: float) -> None:
        self.operation = operation
        self.target = target
        self.device = device
        self.began_s = began_s
        self.ended_s = 0.0


class Trace:
    """The calls of one request.

    `is_over` is set once the response is ready, and later background work is not recorded.
    """

    __slots__ = ("calls", "is_over", "long_poll_s", "notes", "now")

    def __init__(self) -> None:
        self.now = asyncio.get_running_loop().time
        self.calls: list[Call] = []
        self.notes: list[str] = []  # Explanations of the outcome, for operators.
        self.is_over = False
        self.long_poll_s = 0.0  # Time spent in a long poll that the client requested.

    def begin(self, operation: str | int, target: str, device: int = -1) -> Call | None:
        """Record the start of a call; return None if the trace is over or full."""
        if self.is_over or len(self.calls) == CALLS_MAX:
            return None
        call = Call(operation, target, device, self.now())
        self.calls.append(call)
        return call

    def timed(
        self, reply: Callable[[T], None], operation: int, target: str, device: int
    ) -> Callable[[T], None]:
        """Wrap a reply callback so that it also records the reply's arrival time."""
        call = self.begin(operation, target, device)
        if call is None:
            return reply

        def on_reply(result: T) -> None:
            call.ended_s = self.now()
            reply(result)

        return on_reply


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
