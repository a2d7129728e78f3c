"""Fetching of the per-partition summaries (tables) that repair compares."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Protocol, TypeVar

from core.errors import Unavailable
from objectd import maintenance_wire, wire
from store.cluster import Target
from store.repair.peers import call_for_body
from store.repair.plan import DeviceSummary

PAGE_ROWS = 5000


class _Keyed(Protocol):
    @property
    def key(self) -> bytes: ...


R = TypeVar("R", bound=_Keyed)


async def fetch(target: Target) -> DeviceSummary:
    """Fetch a device's counts and digests by partition. Raise Unavailable without a response."""
    pieces = await _fetch_rows(target, wire.PARTITIONS, maintenance_wire.decode_pieces)
    ranges = await _fetch_rows(target, wire.RANGE_PARTITIONS, maintenance_wire.decode_range_tallies)
    return DeviceSummary(
        {(row.policy, row.partition, row.fragment): row for row in pieces},
        {row.partition: row for row in ranges},
    )


async def fetch_all(targets: Iterable[Target]) -> dict[int, DeviceSummary]:
    """Fetch the per-partition counts and digests of all responding devices, by device ID."""

    async def try_fetch(target: Target) -> tuple[int, DeviceSummary | None]:
        try:
            return target.device, await fetch(target)
        except Unavailable:
            return target.device, None

    fetches: list[Awaitable[tuple[int, DeviceSummary | None]]] = [
        try_fetch(target) for target in targets
    ]
    results = await asyncio.gather(*fetches)
    return {device: table for device, table in results if table is not None}


async def _fetch_rows(
    target: Target, operation: int, decode: Callable[[bytes | memoryview], list[R]]
) -> list[R]:
    rows: list[R] = []
    while True:
        head = wire.encode(
            maintenance_wire.PartitionsCall(rows[-1].key if rows else b"", PAGE_ROWS)
        )
        page = decode(await call_for_body(target.link, operation, target.device, head))
        rows += page
        if len(page) < PAGE_ROWS:
            return rows
