"""In-process `telemetry.contract.Measures`, used by the meter daemon and by tests."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

import msgspec

from core.errors import Refused
from ringstack.services.telemetry.contract import Batch, SignedBatch
from ringstack.services.telemetry.points import Points


class SignedBatches(Protocol):
    """Store of the hosts' signed batches."""

    async def store(self, batch: SignedBatch) -> None:
        """Store one batch."""
        ...


class MemorySigned:
    """In-memory store of signed batches, for tests."""

    def __init__(self) -> None:
        self.batches: dict[tuple[str, int], SignedBatch] = {}

    async def store(self, batch: SignedBatch) -> None:
        self.batches[batch.host, batch.number] = batch


class InProcessMeasures:
    """Measures implementation that stores and calculates in this process."""

    def __init__(self, points: Points, signed: SignedBatches) -> None:
        self.points, self.signed = points, signed

    async def write(self, batch: Batch) -> None:
        await self.points.write(batch)

    async def delete(self, metric_ids: Sequence[str]) -> None:
        await self.points.delete(metric_ids)

    async def store_signed(self, batch: SignedBatch) -> None:
        await self.signed.store(batch)

    async def metric_ids(self, after: str = "", limit: int = 1000) -> list[str]:
        return await self.points.metric_ids(after, limit)

    async def calculate(self, name: str, request: Any) -> Any:
        # Importing the query engines here saves memory until the first query.
        from ringstack.services.telemetry.calculations import CALCULATIONS

        if name not in CALCULATIONS:
            raise Refused("NoSuchCalculation", f"there is no calculation {name!r}")
        return await CALCULATIONS[name](self.points, request)


class LocalMeasures(InProcessMeasures):
    """In-process `Measures` for tests.

    Calculation requests and results are encoded and decoded with msgpack, as in calls to the meter
    daemon.
    """

    def __init__(self, points: Points) -> None:
        super().__init__(points, MemorySigned())

    async def calculate(self, name: str, request: Any) -> Any:
        return _round_trip(await super().calculate(name, _round_trip(request)))


def _round_trip(data: Any) -> Any:
    return msgspec.msgpack.decode(msgspec.msgpack.encode(data))
