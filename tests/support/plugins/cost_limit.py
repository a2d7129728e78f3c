"""The `cost` fixture, which limits the work or the time that a block of a test takes.

A test that uses it runs twice. The variant `counted` is part of `make test`, and counts function
calls, which do not depend on the machine. The variant `timed` is long, and reads the clocks. Only
that variant notices slow work inside a single call, such as the match of a regular expression.
"""

from __future__ import annotations

import contextlib
import cProfile
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import pytest

from tests.support import load_clock


@contextlib.contextmanager
def _counted_in_this_thread(report: Callable[[float], None]) -> Iterator[None]:
    """Count calls more slowly than cProfile. A RecursionError in the hook ends the count."""
    calls = 0

    def count(_frame: object, event: str, _argument: object) -> None:
        nonlocal calls
        calls += event in {"call", "c_call"}

    sys.setprofile(count)
    try:
        yield
    finally:
        sys.setprofile(None)
    report(calls)


@dataclass(frozen=True)
class CostLimit:
    """The limits of one variant of a test."""

    is_timed: bool

    @contextlib.contextmanager
    def measured(self, report: Callable[[float], None]) -> Iterator[None]:
        """Report the block's function calls in this thread, or the CPU seconds of this process."""
        if self.is_timed:
            started_s = time.process_time()
            yield
            report(time.process_time() - started_s)
        elif hasattr(sys, "monitoring"):  # Since Python 3.12, cProfile includes all threads.
            with _counted_in_this_thread(report):
                yield
        else:
            with cProfile.Profile(subcalls=False) as profile:
                yield
            report(sum(entry.callcount for entry in profile.getstats()))

    def at_most(self, *, calls: int, cpu_s: float) -> contextlib.AbstractContextManager[None]:
        """Limit the block's cost. Allow about three times the usual calls, and at least 50,000."""

        def check(amount: float) -> None:
            assert amount < (cpu_s if self.is_timed else calls)

        return self.measured(check)

    @contextlib.contextmanager
    def within(self, seconds: float) -> Iterator[None]:
        """Limit the block's elapsed time in the variant `timed`."""
        started_s = load_clock.now_s()
        yield
        if self.is_timed:
            assert load_clock.now_s() - started_s <= seconds


@pytest.fixture(params=["counted", pytest.param("timed", marks=pytest.mark.long)])
def cost(request: pytest.FixtureRequest) -> CostLimit:
    return CostLimit(is_timed=request.param == "timed")
