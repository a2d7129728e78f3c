"""Contract between the API process and the store of metric points.

The meter daemon and an in-memory store implement it. `write` returns once the points are durable,
and later reads through any process see them.

A metric has one value per timestamp, and a later write replaces an earlier one, so writes are
idempotent. Only timestamps matter, never arrival order. Timestamps are nanoseconds since 1970 UTC.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Protocol

import msgspec

# Per daemon. Each calculation may hold READ_POINTS_MAX points in memory.
CONCURRENT_CALCULATIONS = 4


class Incoming(msgspec.Struct, array_like=True, frozen=True):
    """Points of one metric, in any order.

    A point may be deleted once it is more than `keep_s` seconds older than both the metric's newest
    point and the current time. The latest write's `keep_s` applies.
    """

    timestamps: list[int]
    values: list[float]
    keep_s: int


Batch = Mapping[str, Incoming]  # Keyed by metric ID, a UUID in canonical form.


class SignedBatch(msgspec.Struct, array_like=True, frozen=True):
    """A host's signed batch (`core.telemetry.batches`) and its retention in seconds."""

    host: str
    number: int
    taken_us: int
    raw: bytes
    keep_s: int


class Measures(Protocol):
    """Store of all metric points, which also runs calculations next to the data."""

    async def write(self, batch: Batch) -> None:
        """Store points durably.

        After Unavailable or Full, any part of the batch may have been stored, and the caller must
        write it again.
        """
        ...

    async def delete(self, metric_ids: Sequence[str]) -> None:
        """Delete all points of deleted metrics, or raise Unavailable."""
        ...

    async def store_signed(self, batch: SignedBatch) -> None:
        """Store a signed batch for later verification.

        The call is idempotent, and raises Unavailable or Full on failure.
        """
        ...

    async def metric_ids(self, after: str = "", limit: int = 1000) -> list[str]:
        """Return a sorted page of the IDs of metrics that have points.

        Comparing them with the metric rows finds points orphaned by a crash.
        """
        ...

    async def calculate(self, name: str, request: Any) -> Any:
        """Run one of `telemetry.calculations` on a request of plain data.

        Cancelling the caller stops the calculation.

        Raises the calculation's errors (Refused, NotFound), or Unavailable.
        """
        ...
