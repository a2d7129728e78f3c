"""Waiting for the ring's lock, which the node daemon holds briefly for its own writes."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator

from core.errors import Conflict
from ring.store import RingStore

POLL_S = 0.02


@contextlib.contextmanager
def locked(rings: RingStore, wait_s: float) -> Iterator[None]:
    """Hold `RingStore.locked`, and raise its Conflict only after blocking for `wait_s`."""
    deadline_s = time.monotonic() + wait_s
    with contextlib.ExitStack() as stack:
        while True:
            try:
                stack.enter_context(rings.locked())
                break
            except Conflict:
                if time.monotonic() >= deadline_s:
                    raise
            time.sleep(POLL_S)
        yield
