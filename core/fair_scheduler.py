"""Fair sharing of the event loop among projects, by CPU time.

A *step* is the computation of a request or job between two suspensions. Each step is charged to the
task's `REQUESTER`, and each loop iteration cancels `QUANTUM_S` of every requester's debt. A
requester whose debt exceeds `CREDIT_S` waits, as in deficit round-robin. Idle iterations take
microseconds, so the wait matters only while other projects have work.

Only a process that calls `enable` measures steps. The simulator and in-process tests do not, so
their order of events does not depend on the machine. See docs/internals/fairness.md.
"""

from __future__ import annotations

import asyncio
import logging
import types
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from contextvars import ContextVar
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

from core.fair_lock import LOCKS_HELD, REQUESTER
from core.real import monotonic_s

log = logging.getLogger("ringstack.scheduler")

T = TypeVar("T")

CREDIT_S = 0.01
QUANTUM_S = 0.001
DEBT_S_MAX = 0.1
SLICE_S = 0.005  # `pause_if_due` ends a step after this much CPU time.
SLOW_STEP_S = 0.1  # A longer step is logged, and its project then pauses for this time.
SLOW_WAIT_S = 0.25  # Shorter waits can result from a busy machine.


class Meter:
    """The time that the task of one request or job has used.

    Attributes:
        cpu_s: The CPU time of the finished steps.
    """

    def __init__(self, clock_s: Callable[[], float]) -> None:
        self.task = asyncio.current_task()
        self.cpu_s = 0.0
        self._clock_s = clock_s
        self._slow_waits_s = 0.0
        self._is_running = False
        # The times at which the task last resumed or was suspended.
        self._since_cpu_s, self._since_s = clock_s(), monotonic_s()

    def step_s(self) -> float:
        """Return the CPU time of the step in progress, or 0 if the task is suspended."""
        return self._clock_s() - self._since_cpu_s if self._is_running else 0.0

    def slow_waits_s(self) -> float:
        """Return the total of the waits above `SLOW_WAIT_S`, without other tasks' CPU time."""
        idle_s = monotonic_s() - self._since_s - (self._clock_s() - self._since_cpu_s)
        is_slow = not self._is_running and idle_s > SLOW_WAIT_S
        return self._slow_waits_s + (idle_s if is_slow else 0.0)

    def begin_step(self) -> None:
        """Record that the task resumes."""
        self._slow_waits_s = self.slow_waits_s()
        self._since_cpu_s, self._is_running = self._clock_s(), True

    def end_step(self) -> float:
        """Record that the task is suspended, and return the step's CPU time."""
        step_s = self.step_s()
        self.cpu_s += step_s
        self._since_cpu_s += step_s
        self._since_s, self._is_running = monotonic_s(), False
        return step_s


class _Scheduler:
    """The debts of one event loop's requesters, and their tasks that wait for a turn."""

    def __init__(self, clock_s: Callable[[], float]) -> None:
        self.clock_s = clock_s
        self._debts_s: dict[str, float] = {}
        self._resume_s: dict[str, float] = {}  # The monotonic time at which each pause ends.
        self._waiting: dict[str, deque[asyncio.Future[None]]] = {}

    def charge(self, step_s: float) -> None:
        if requester := REQUESTER.get():
            if not self._debts_s:
                asyncio.get_running_loop().call_soon(self._begin_round)
            self._debts_s[requester] = min(DEBT_S_MAX, self._debts_s.get(requester, 0) + step_s)
            if step_s > SLOW_STEP_S:
                # Idle iterations are no help to a request that waits for another process.
                self._resume_s[requester] = monotonic_s() + SLOW_STEP_S

    def wait_for_turn(self) -> Generator[Any, None, None]:
        # Other projects may be waiting for a lock that the task holds or is being granted.
        if LOCKS_HELD.get() > 0:
            return
        requester = REQUESTER.get()
        if self._debts_s.get(requester, 0) > CREDIT_S:
            turn = asyncio.get_running_loop().create_future()
            self._waiting.setdefault(requester, deque()).append(turn)
            yield from turn
        while requester in self._resume_s:
            if (left_s := self._resume_s[requester] - monotonic_s()) > 0:
                yield from asyncio.sleep(left_s).__await__()
            else:
                del self._resume_s[requester]

    def _begin_round(self) -> None:
        for requester in list(self._debts_s):
            debt_s = self._debts_s[requester] = max(0, self._debts_s[requester] - QUANTUM_S)
            if (turns := self._waiting.get(requester)) is None:
                if not debt_s:
                    del self._debts_s[requester]
            elif debt_s <= CREDIT_S:
                if not (turn := turns.popleft()).done():
                    turn.set_result(None)
                if not turns:
                    del self._waiting[requester]
        if self._debts_s:
            asyncio.get_running_loop().call_soon(self._begin_round)


_SCHEDULERS: WeakKeyDictionary[asyncio.AbstractEventLoop, _Scheduler] = WeakKeyDictionary()
_METER: ContextVar[Meter | None] = ContextVar("meter", default=None)


def enable(cpu_s: Callable[[], float]) -> None:
    """Make `run_fairly` take effect in the running loop. `cpu_s` returns the thread's CPU time."""
    _SCHEDULERS[asyncio.get_running_loop()] = _Scheduler(cpu_s)


def current_meter() -> Meter | None:
    """Return the meter of this task, or None outside `run_fairly`."""
    meter = _METER.get()
    return meter if meter is not None and meter.task is asyncio.current_task() else None


async def pause_if_due() -> None:
    """Let other tasks run if the current step has taken `SLICE_S`.

    Unlike `yield_to_others`, this may be called in a transaction.
    """
    meter = _METER.get()
    if meter is not None and meter.step_s() >= SLICE_S:
        await asyncio.sleep(0)


async def run_fairly(work: Coroutine[Any, Any, T], label: str) -> T:
    """Await the handler of a request or job, which `label` names in the log."""
    scheduler = _SCHEDULERS.get(asyncio.get_running_loop())
    if scheduler is None or current_meter() is not None:
        return await work
    return await _run_in_steps(work, scheduler, label)


@types.coroutine
def _run_in_steps(
    work: Coroutine[Any, Any, T], scheduler: _Scheduler, label: str
) -> Generator[Any, None, T]:
    meter = Meter(scheduler.clock_s)
    _METER.set(meter)
    error: BaseException | None = None
    while True:
        meter.begin_step()
        try:
            awaited = work.send(None) if error is None else work.throw(error)
        except BaseException as end:
            meter.task = None
            if isinstance(end, StopIteration):
                result: T = end.value
                return result
            raise
        finally:
            error = None
            scheduler.charge(step_s := meter.end_step())
            if step_s > SLOW_STEP_S:
                log.warning("%s blocked the event loop for %.3f s of CPU time", label, step_s)
        try:
            yield awaited
            yield from scheduler.wait_for_turn()
        except GeneratorExit:
            work.close()
            raise
        except BaseException as thrown:  # The handler gets every error, such as a cancellation.
            error = thrown
