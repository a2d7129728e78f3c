"""Offloading of large calculations from the daemon's event loop to threads.

At most `CONCURRENT_CALCULATIONS` run at once, and each has its own thread, so they do not wait for
each other. A cancelled caller signals its calculation to stop and waits until it has stopped. The
calculation thus counts against the limit until its thread and memory are free.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any, ParamSpec, TypeVar

from ringstack.services.telemetry.contract import CONCURRENT_CALCULATIONS

P = ParamSpec("P")
T = TypeVar("T")
# Cancellation check, which raises once the caller has been cancelled.
CancelCheck = Callable[[], None]

# Up to this many values take a few milliseconds, so a thread is not worthwhile.
INLINE_VALUES_MAX = 20_000
THREADS = ThreadPoolExecutor(CONCURRENT_CALCULATIONS, "calculations")


async def run_cancellable(work: Callable[[CancelCheck], T]) -> T:
    """Run `work` in a thread and return its result.

    `work` must frequently call the cancellation check passed to it.
    """
    cancelled = threading.Event()

    def check_cancelled() -> None:
        if cancelled.is_set():
            raise TimeoutError("the request was abandoned by its caller")

    result = asyncio.get_running_loop().run_in_executor(THREADS, work, check_cancelled)
    try:
        return await asyncio.shield(result)
    except asyncio.CancelledError:
        cancelled.set()
        with contextlib.suppress(Exception):
            await result
        raise


async def run_in_thread(size: int, work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Run `work`, which cannot be cancelled, and return its result.

    `size` is the number of values that `work` processes. Above `INLINE_VALUES_MAX`, it runs in a
    thread. Smaller work runs on the event loop, after other tasks have had a chance to run.
    """
    if size <= INLINE_VALUES_MAX:
        await asyncio.sleep(0)
        return work(*args, **kwargs)
    return await run_cancellable(lambda _: work(*args, **kwargs))


async def run_coroutine_in_thread(work: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Run a coroutine in a thread and return its result.

    The coroutine may await only `asyncio.sleep(0)`, and can be cancelled at those points.
    """

    def drive(check_cancelled: CancelCheck) -> T:
        with contextlib.closing(work()) as coroutine:
            try:
                while True:
                    coroutine.send(None)
                    check_cancelled()
            except StopIteration as end:
                return_value: T = end.value
                return return_value

    return await run_cancellable(drive)
