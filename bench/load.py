"""Closed-loop load generation, with one outstanding request per connection.

A run ends after `seconds` or when the work is exhausted. Requests in flight then complete and are
counted, and the time runs until the last one. Only responses that pass their check count as
operations; the others are counted by reason.
"""

from __future__ import annotations

import asyncio
import time
from array import array
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator

from ringstack.object_client.connection import Failed, Response

Action = Callable[[int], Awaitable[Response]]
Check = Callable[[int, Response], str | None]

CONSECUTIVE_FAILURES_MAX = 50


class LoadStats:
    """The latencies of successful responses in seconds, and error counts by reason."""

    def __init__(self) -> None:
        self.latencies = array("d")
        self.errors: Counter[str] = Counter()
        self.seconds = 0.0
        self.succeeded: list[int] = []  # The numbers of the successful operations.

    @property
    def rate(self) -> float:
        """Successful operations per second."""
        return len(self.latencies) / self.seconds if self.seconds else 0.0

    def add(self, other: LoadStats) -> None:
        """Merge another round of the same case into this tally."""
        self.latencies.extend(other.latencies)
        self.errors.update(other.errors)
        self.seconds += other.seconds
        self.succeeded += other.succeeded


async def run(
    action: Action, check: Check, numbers: Iterator[int], *, connections: int, seconds: float
) -> LoadStats:
    """Run `action` for each of `numbers` until `seconds` have elapsed."""
    stats = LoadStats()
    started = time.perf_counter()
    workers = [
        _run_connection(action, check, numbers, stats, deadline=started + seconds)
        for _ in range(connections)
    ]
    await asyncio.gather(*workers)
    stats.seconds = time.perf_counter() - started
    return stats


async def _run_connection(
    action: Action, check: Check, numbers: Iterator[int], stats: LoadStats, *, deadline: float
) -> None:
    clock = time.perf_counter
    failures = 0
    for number in numbers:
        began = clock()
        try:
            response = await action(number)
        except Failed as error:
            stats.errors[error.code] += 1
            failures += 1
            ended = clock()
        else:
            ended = clock()
            problem = check(number, response)
            if problem is None:
                failures = 0
                stats.latencies.append(ended - began)
                stats.succeeded.append(number)
            else:
                failures += 1
                stats.errors[problem] += 1
        if ended >= deadline or failures >= CONSECUTIVE_FAILURES_MAX:
            return
