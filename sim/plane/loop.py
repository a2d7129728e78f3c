"""Virtual-time event loop with SIGKILL and SIGSTOP for simulated processes.

A process is a name in the context variable `NODE`. Its callbacks run only while it is alive, so a
kill runs no `finally` or `except` blocks. When a frozen process resumes, it runs all callbacks that
became due.
"""

from __future__ import annotations

import asyncio
import contextvars
import heapq
from collections import deque
from collections.abc import Callable
from typing import Any, TypeVarTuple
from weakref import WeakKeyDictionary

from sim.loop import NODE, SimLoop

Arguments = TypeVarTuple("Arguments")


def _run(handle: Any) -> None:
    """Run a callback if its process is alive, or defer it while the process is frozen."""
    loop: ProcessLoop = handle._loop
    process = handle._context.get(NODE, "harness")
    if process in loop.dead:
        return
    deferred = loop.frozen.get(process)
    if deferred is None:
        asyncio.Handle._run(handle)
    else:
        deferred.append(handle)


class _ProcessHandle(asyncio.Handle):
    """Callback handle that belongs to a process."""

    __slots__ = ()
    _run = _run


class _ProcessTimerHandle(asyncio.TimerHandle):
    """Timer handle that belongs to a process."""

    __slots__ = ()
    _run = _run


class ProcessLoop(SimLoop):
    """An event loop whose processes can be killed and frozen."""

    _ready: deque[asyncio.Handle]  # Both attributes are inherited from asyncio.
    _scheduled: list[asyncio.TimerHandle]

    def __init__(self) -> None:
        self.dead: set[str] = set()
        self.frozen: dict[str, list[asyncio.Handle]] = {}
        self._owners: WeakKeyDictionary[Any, str] = WeakKeyDictionary()
        super().__init__()

    def call_soon(
        self,
        callback: Callable[[*Arguments], object],
        *args: *Arguments,
        context: contextvars.Context | None = None,
    ) -> asyncio.Handle:
        """Schedule a callback as asyncio does, but with a process-aware handle."""
        handle = _ProcessHandle(callback, args, self, context)
        self._ready.append(handle)
        return handle

    def call_at(
        self,
        when: float,
        callback: Callable[[*Arguments], object],
        *args: *Arguments,
        context: contextvars.Context | None = None,
    ) -> asyncio.TimerHandle:
        """Schedule a timer as asyncio does, but with a process-aware handle."""
        timer = _ProcessTimerHandle(when, callback, args, self, context)
        heapq.heappush(self._scheduled, timer)
        timer._scheduled = True  # type: ignore[attr-defined]
        return timer

    def _asyncgen_firstiter_hook(self, agen: Any) -> None:
        self._owners[agen] = NODE.get()

    def _asyncgen_finalizer_hook(self, agen: Any) -> None:
        """Close an unreferenced generator in its owning process, if that is alive."""
        owner = self._owners.pop(agen, "harness")
        self.run_as(owner, lambda: self.call_soon(lambda: self.create_task(agen.aclose())))

    def kill(self, process: str) -> None:
        """Kill a process, like SIGKILL."""
        self.frozen.pop(process, None)
        self.dead.add(process)

    def freeze(self, process: str) -> None:
        """Suspend a process, like SIGSTOP."""
        self.frozen.setdefault(process, [])

    def thaw(self, process: str) -> None:
        """Resume a process, like SIGCONT."""
        self._ready.extend(
            handle for handle in self.frozen.pop(process, []) if not handle.cancelled()
        )
