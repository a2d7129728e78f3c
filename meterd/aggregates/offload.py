"""Work on many numbers beside the daemon's loop, which has others to serve meanwhile.

Each calculation that has a place has a thread, so none waits for another's work. Whoever is cancelled tells his work to stop, and waits
until it has: a place is free when its thread and its memory are.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any, ParamSpec, TypeVar

from meterd.contract import CALCULATED_AT_ONCE

P = ParamSpec("P")
T = TypeVar("T")
GoOn = Callable[[], None]  # raises when nobody waits for the work any more

SMALL = 20_000  # numbers that are worked on in a few milliseconds, for which no thread is worth its trouble
THREADS = ThreadPoolExecutor(CALCULATED_AT_ONCE, "calculations")


async def in_thread(work: Callable[[GoOn], T]) -> T:
    """What `work` returns or raises. It calls what it is given between its pieces, each of which is short."""
    left = threading.Event()

    def go_on() -> None:
        if left.is_set():
            raise TimeoutError("nobody waits for it")

    result = asyncio.get_running_loop().run_in_executor(THREADS, work, go_on)
    try:
        return await asyncio.shield(result)
    except asyncio.CancelledError:
        left.set()
        with contextlib.suppress(Exception):
            await result
        raise


async def run_in_thread(size: int, work: Callable[P, T], *given: P.args, **named: P.kwargs) -> T:
    """What `work` makes of so many numbers, in one piece; others have their turn at least once before."""
    if size <= SMALL:
        await asyncio.sleep(0)
        return work(*given, **named)
    return await in_thread(lambda _: work(*given, **named))


async def turns_aside(work: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """What a coroutine returns that waits for nothing but its turn (`asyncio.sleep(0)`), which is where it can be stopped."""

    def driven(go_on: GoOn) -> T:
        with contextlib.closing(work()) as coroutine:
            try:
                while True:
                    coroutine.send(None)
                    go_on()
            except StopIteration as end:
                found: T = end.value
                return found

    return await in_thread(driven)
