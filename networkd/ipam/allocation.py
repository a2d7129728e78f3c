"""SQL search for a subnet's lowest free addresses without reading all allocations.

Many writers wait for the allocating transaction, and a subnet may have thousands of addresses in
use.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Sequence

import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from networkd.ipam.addresses import AddressSpace, Range
from networkd.tables import port

TABLE = port.address
READ_BATCH_SIZE = 100


async def used_among(
    db: Connection, spaces: Sequence[AddressSpace], addresses: Iterable[str]
) -> dict[str, set[int]]:
    """Return the subset of `addresses` that ports use, as integers by subnet ID."""
    by_subnet: dict[str, set[int]] = {space.id: set() for space in spaces}
    octets = {ipaddress.ip_address(address).packed.hex() for address in addresses}
    if not octets:
        return by_subnet
    statement = sa.select(TABLE.c.subnet_id, TABLE.c.packed).where(
        TABLE.c.subnet_id.in_(by_subnet), TABLE.c.packed.in_(octets)
    )
    for subnet_id, packed in (await db.execute(statement)).all():
        by_subnet[subnet_id].add(int(packed, 16))
    return by_subnet


async def free_in(db: Connection, space: AddressSpace, count: int) -> tuple[Range, ...]:
    """Return ranges with at least the `count` lowest free addresses in a subnet's pools.

    If fewer are free, return all of them.
    """
    ranges: list[Range] = []
    for first, last in space.pools:
        low = first
        while low <= last and count > 0:
            used = await _next_used_batch(db, space, low, last)
            for value in [*used, last + 1] if len(used) < READ_BATCH_SIZE else used:
                if value > low:
                    ranges.append((low, value - 1))
                    count -= value - low
                low = value + 1
            if low <= last and count > 0:
                low = await _first_free(db, space, low, last)
    return tuple(ranges)


async def _next_used_batch(db: Connection, space: AddressSpace, first: int, last: int) -> list[int]:
    """Return the next batch of used addresses in a range, in order."""
    statement = sa.select(TABLE.c.packed).where(*_between(space, first, last))
    result = await db.execute(statement.order_by(TABLE.c.packed).limit(READ_BATCH_SIZE))
    return [int(packed, 16) for packed in result.scalars()]


async def _first_free(db: Connection, space: AddressSpace, first: int, last: int) -> int:
    """Return the first free address in a range, or `last` + 1 if there is none.

    The binary search relies on a fully used range having as many rows as addresses.
    """
    span = await rows.count(db, TABLE, *_between(space, first, last))
    while span:
        half = (span + 1) // 2
        if await rows.count(db, TABLE, *_between(space, first, first + half - 1)) == half:
            first, span = first + half, span - half
        else:
            span = half - 1
    return first


def _between(space: AddressSpace, first: int, last: int) -> Sequence[sa.ColumnElement[bool]]:
    digits = space.net.max_prefixlen // 4
    low, high = f"{first:0{digits}x}", f"{last:0{digits}x}"
    return TABLE.c.subnet_id == space.id, TABLE.c.packed.between(low, high)
