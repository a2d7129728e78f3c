"""Free addresses in SQL: the lowest ones of a subnet, found without reading all that are taken.

Many writers wait for the transaction that takes one, and a subnet may hold thousands.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Sequence

import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from networkd.ipam.addresses import Range, Space
from networkd.tables import port

TABLE = port.address
READ_AT_ONCE = 100


async def taken_among(
    db: Connection, spaces: Sequence[Space], addresses: Iterable[str]
) -> dict[str, set[int]]:
    """Those of some addresses that ports have, by subnet."""
    found: dict[str, set[int]] = {space.id: set() for space in spaces}
    octets = {ipaddress.ip_address(one).packed.hex() for one in addresses}
    if not octets:
        return found
    statement = sa.select(TABLE.c.subnet_id, TABLE.c.packed).where(
        TABLE.c.subnet_id.in_(found), TABLE.c.packed.in_(octets)
    )
    for subnet_id, packed in (await db.execute(statement)).all():
        found[subnet_id].add(int(packed, 16))
    return found


async def free_in(db: Connection, space: Space, count: int) -> tuple[Range, ...]:
    """The lowest free addresses of a subnet's pools: at least so many, or all that there are."""
    found: list[Range] = []
    for first, last in space.pools:
        low = first
        while low <= last and count > 0:
            taken = await _taken_from(db, space, low, last)
            for value in [*taken, last + 1] if len(taken) < READ_AT_ONCE else taken:
                if value > low:
                    found.append((low, value - 1))
                    count -= value - low
                low = value + 1
            if low <= last and count > 0:
                low = await _first_free(db, space, low, last)
    return tuple(found)


async def _taken_from(db: Connection, space: Space, first: int, last: int) -> list[int]:
    """The next taken addresses, in order."""
    statement = sa.select(TABLE.c.packed).where(*_between(space, first, last))
    found = await db.execute(statement.order_by(TABLE.c.packed).limit(READ_AT_ONCE))
    return [int(packed, 16) for packed in found.scalars()]


async def _first_free(db: Connection, space: Space, first: int, last: int) -> int:
    """The first address that nobody has, or the one after the last: by halves, because as many are taken before it as there are addresses."""
    span = await rows.count(db, TABLE, *_between(space, first, last))
    while span:
        half = (span + 1) // 2
        if await rows.count(db, TABLE, *_between(space, first, first + half - 1)) == half:
            first, span = first + half, span - half
        else:
            span = half - 1
    return first


def _between(space: Space, first: int, last: int) -> Sequence[sa.ColumnElement[bool]]:
    digits = space.net.max_prefixlen // 4
    low, high = f"{first:0{digits}x}", f"{last:0{digits}x}"
    return TABLE.c.subnet_id == space.id, TABLE.c.packed.between(low, high)
