"""Fetching of the per-partition summaries (tables) that repair compares."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Protocol, TypeVar

from core.errors import Unavailable
from objectd import maintenance_wire, wire
from store.cluster import Target
from store.repair.peers import call_for_body
from store.repair.plan import DeviceSummary

PAGE_ROWS = 5000
PAGE_PARTITIONS = 1000
PAUSE_PER_ROW_S = 150e-6


class _Keyed(Protocol):
    @property
    def key(self) -> bytes: ...


R = TypeVar("R", bound=_Keyed)


async def fetch(target: Target) -> DeviceSummary:
    """Fetch a device's counts and digests by partition. Raise Unavailable without a response."""
    pieces = await _fetch_rows(target, wire.PARTITIONS, maintenance_wire.decode_pieces)
    ranges = await _fetch_rows(target, wire.RANGE_PARTITIONS, maintenance_wire.decode_range_tallies)
    return summary_of(pieces, ranges)


async def fetch_partitions(
    target: Target, partitions: Mapping[int, Iterable[int]]
) -> DeviceSummary:
    """Fetch a device's counts and digests of some partitions, given by policy ID or INDEX.

    Raises:
        Unavailable: The device does not respond.
    """
    pairs = sorted((policy, number) for policy in partitions for number in partitions[policy])
    pieces: list[maintenance_wire.PiecesRow] = []
    ranges: list[maintenance_wire.RangeTallyRow] = []
    for start in range(0, len(pairs), PAGE_PARTITIONS):
        page: maintenance_wire.PartitionLists = {}
        for policy, number in pairs[start : start + PAGE_PARTITIONS]:
            page.setdefault(policy, []).append(number)
        body = await call_for_body(target.link, wire.TALLIES, target.device, wire.encode(page))
        tallies = maintenance_wire.decode_tallies(body)
        pieces += tallies.pieces
        ranges += tallies.ranges
    return summary_of(pieces, ranges)


def summary_of(
    pieces: Iterable[maintenance_wire.PiecesRow], ranges: Iterable[maintenance_wire.RangeTallyRow]
) -> DeviceSummary:
    """Index a device's tallies by partition."""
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


def pause_s_after(tables: Mapping[int, DeviceSummary]) -> float:
    """Return the pause that limits a loop over `fetch_all` to a small share of one core."""
    return PAUSE_PER_ROW_S * sum(len(table.pieces) + len(table.ranges) for table in tables.values())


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
