"""Where the time of a request goes: what it asks of others, with beginnings and ends.

Whatever works for a request finds the trace of it by itself. It is written down only when the request was slow (`core.http.request_recorder`), so
it costs a microsecond a call at most, and nothing where nobody waits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from typing import TypeVar

T = TypeVar("T")

CALLS_MAX = 100  # that a trace remembers
NOTES_MAX = 20


class Call:
    """Something that a request asks of somebody: `device` is a number of the ring, or -1. Loop times; it ended at 0 while nobody has answered."""

    __slots__ = ("began_s", "device", "ended_s", "what", "where")

    def __init__(self, what: str | int, where: str, device: int, began_s: float) -> None:
        self.what = what
        self.where = where
        self.device = device
        self.began_s = began_s
        self.ended_s = 0.0


class Trace:
    """The calls of one request. `is_over` once it is answered: what goes on in its name is no part of it."""

    __slots__ = ("calls", "is_over", "notes", "now", "rested_s")

    def __init__(self) -> None:
        self.now = asyncio.get_running_loop().time
        self.calls: list[Call] = []
        self.notes: list[str] = []  # why it was answered as it was, for operators
        self.is_over = False
        self.rested_s = 0.0  # until there was news, as its client wished

    def begin(self, what: str | int, where: str, device: int = -1) -> Call | None:
        """Remember a call that begins now, if there is room."""
        if self.is_over or len(self.calls) == CALLS_MAX:
            return None
        call = Call(what, where, device, self.now())
        self.calls.append(call)
        return call

    def timed(
        self, reply: Callable[[T], None], what: int, where: str, device: int
    ) -> Callable[[T], None]:
        """The callback for an answer, which also notes when it came."""
        call = self.begin(what, where, device)
        if call is None:
            return reply

        def answered(answer: T) -> None:
            call.ended_s = self.now()
            reply(answer)

        return answered


def note(text: str) -> None:
    """Have operators know why the request at work is answered as it is. Clients never see it."""
    trace = TRACE.get()
    if trace is not None and not trace.is_over and len(trace.notes) < NOTES_MAX:
        trace.notes.append(text)


TRACE: ContextVar[Trace | None] = ContextVar("trace", default=None)


class Span:
    """`async with Asking("GET /v1/a", "objects")`: a call of the request at work, if there is one."""

    __slots__ = ("_call", "_what", "_where")

    def __init__(self, what: str, where: str) -> None:
        self._what = what
        self._where = where
        self._call: Call | None = None

    async def __aenter__(self) -> None:
        trace = TRACE.get()
        if trace is not None:
            self._call = trace.begin(self._what, self._where)

    async def __aexit__(self, *_: object) -> None:
        if self._call is not None:
            self._call.ended_s = asyncio.get_running_loop().time()
