"""Repetition of a compute operation with a crash at each of its steps."""

from __future__ import annotations

from collections.abc import Callable

from tests.support.services.compute_harness import ComputeHarness

STEPS_MAX = 40


def crash_at_each_step(
    harness: ComputeHarness, begin: Callable[[], str], check: Callable[[str], None]
) -> int:
    """Crash at each step in turn, recover and check; return the number of steps."""
    for step in range(1, STEPS_MAX):
        server_id = begin()
        crashed = harness.die_at(step)
        harness.run_until_idle()
        check(server_id)
        if not crashed:
            return step - 1
    raise AssertionError("there is no end")
