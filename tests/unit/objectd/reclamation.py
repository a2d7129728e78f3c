"""The steps that reclaim tombstones on a device."""

from __future__ import annotations

from objectd import maintenance_wire, wire
from tests.unit.objectd.node import RANGE, Node

# Summary, an envelope around nil, and inline data.
TOMBSTONE_PARTS = (b"", b"\x93\xc4\x00\x90\xc0", b"")


async def seal(node: Node) -> None:
    """Seal the active segment by writing a blob to a new one."""
    node.device.log.roll()
    assert await node.put_blob(b"%016d" % node.device.log.active, b"seal") == wire.OK


async def raise_floor(node: Node, floor: bytes) -> int:
    return (
        await node.call(wire.FLOOR, maintenance_wire.Floor(RANGE, wire.ANY_CONFIG, floor))
    ).status


async def reclaim(node: Node, *names: tuple[bytes, bytes]) -> int:
    frame = await node.call(
        wire.RECLAIM, maintenance_wire.RowsCall(RANGE, wire.ANY_CONFIG, list(names))
    )
    assert frame.status == wire.OK
    return maintenance_wire.decode_count(frame.body)
