"""Polling that ends in all threads as soon as one workload has failed."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import CancelledError
from typing import TypeVar

from tests.support import load_clock

T = TypeVar("T")
POLL_S = 0.5
CANCELLED = threading.Event()


def until(condition: Callable[[], T], description: str, timeout_s: float = 60) -> T:
    """Return the first true value of `condition`. Raises CancelledError if `CANCELLED` is set."""
    deadline_s = load_clock.now_s() + timeout_s
    while not (value := condition()):
        assert load_clock.now_s() < deadline_s, f"Timed out waiting for {description}."
        if CANCELLED.wait(POLL_S):
            raise CancelledError
    return value
