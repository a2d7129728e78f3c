"""Operations that prepare a device's segments for compaction."""

from __future__ import annotations

from core.limits import MIB
from objectd import wire
from tests.unit.objectd.node import Node, ballot, body_parts

BIG = b"x" * MIB


async def seal(node: Node) -> None:
    """Seal the active segment by writing a record to a new one."""
    node.device.log.roll()
    frame = await node.accept(b"seal", ballot(node.device.log.active), body_parts(1))
    assert frame.status == wire.OK


async def drop(node: Node, *blobs: bytes) -> None:
    frame = await node.call(wire.DROP_BLOBS, wire.DropBlobs(list(blobs)))
    assert frame.status == wire.OK
