"""Where the numbers of metrics are kept, as the API process sees it: one protocol, implemented by the meter daemon and in memory.

Promises: `write` returns when the points are durable, and whoever reads afterwards sees them, through whichever process. A metric has one
value at each instant: a later write of the same instant replaces the earlier, so writing again what may have arrived changes nothing.
When points arrive never matters, only their timestamps. Timestamps are nanoseconds since 1970 UTC.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Protocol

import msgspec

CALCULATED_AT_ONCE = 4  # by one daemon; each may have READ_POINTS_MAX points in memory


class Incoming(msgspec.Struct, array_like=True, frozen=True):
    """Points of one metric in any order.

    `keep_s`: what is older than the metric's newest point by more may be removed, and than now; the last write's counts.
    """

    timestamps: list[int]
    values: list[float]
    keep_s: int


Batch = Mapping[str, Incoming]  # by the metric's id, a UUID in its usual form


class SignedBatch(msgspec.Struct, array_like=True, frozen=True):
    """What a host has measured at an instant, as it has signed it (`core.telemetry.batches`), and for how long it is to be kept."""

    host: str
    number: int
    taken_us: int
    raw: bytes
    keep_s: int


class Measures(Protocol):
    """The points of all metrics, and what can be calculated from them where they are."""

    async def write(self, batch: Batch) -> None:
        """Keep points. Raises Unavailable or Full: then any part of the batch may have been kept, and it is to be written again."""
        ...

    async def forget(self, metric_ids: Sequence[str]) -> None:
        """Remove all points of metrics that are no more. Raises Unavailable."""
        ...

    async def keep_signed(self, batch: SignedBatch) -> None:
        """Keep a batch so that it can be verified; once more does no harm. Raises Unavailable, Full."""
        ...

    async def metric_ids(self, after: str = "", limit: int = 1000) -> list[str]:
        """Metrics that have points, in the order of their ids: who compares them with the rows finds what a crash has left."""
        ...

    async def calculate(self, name: str, request: Any) -> Any:
        """What one of `meterd.calculations` makes of a request of plain data. Raises what it raises (Refused, NotFound), and Unavailable.

        When its caller is cancelled, the calculation stops.
        """
        ...
