"""Hole punching for dead blobs, on a disk too full for compaction.

Only bodies in sealed segments are released. Every record keeps its offset, so the segment scans as
before, and replay drops the dead blobs again.

A blob is dead once the index points elsewhere, which happens only after that change is durable. An
index that has lost rows would also make blobs look dead. Holes are therefore punched only if the
live bytes found in a segment match its counter.
"""

from __future__ import annotations

import asyncio
import itertools
import logging

from core.errors import Corrupt
from core.limits import KIB, MIB
from objectd.device import Device
from objectd.index.interface import BAD_ROW
from objectd.log import record as records
from objectd.log.segment_scanner import ScannedRecord

log = logging.getLogger("ringstack.objectd")

HOLE_BYTES_MIN = 16 * KIB  # A smaller hole would rarely cover a whole block.
DEAD_BYTES_MIN = 1 * MIB  # Minimum of newly dead bytes since the segment was last scanned.
BATCH_RECORDS = 256


async def punch_dead_blobs(device: Device) -> int:
    """Release the space of dead blobs in sealed segments, and return the byte count.

    Raises:
        Corrupt: A segment or the index is damaged.
        OSError: A disk operation failed.
    """
    released_bytes = 0
    # After a power loss, the last synced segment may be written again, and zeros there would look
    # like torn writes.
    last, _ = device.log.synced
    for segment in device.log.segments:
        live = device.segment_live(segment)
        previous_live = device.live_at_last_punch.get(segment, device.log.segment_bytes(segment))
        if segment >= last or previous_live - live < DEAD_BYTES_MIN:
            continue
        device.live_at_last_punch[segment] = live
        holes = await _dead_bodies(device, segment)
        for start in range(0, len(holes), BATCH_RECORDS):
            batch = holes[start : start + BATCH_RECORDS]
            if not await device.log.punch(segment, batch):
                return released_bytes  # This file system cannot punch holes.
            released_bytes += sum(length for _, length in batch)
    if released_bytes:
        log.info("%s: released %d bytes of dead blobs", device.identity.name, released_bytes)
    return released_bytes


async def _dead_bodies(device: Device, segment: int) -> list[tuple[int, int]]:
    """Return (offset, length) for each dead body that is large enough to punch.

    Raises:
        Corrupt: The index lacks some live records (code BAD_ROW).
    """
    scan = device.log.scan(segment)
    holes: list[tuple[int, int]] = []
    live = 0
    while batch := await device.env.offload(lambda: list(itertools.islice(scan, BATCH_RECORDS))):
        for scanned in batch:
            if device.points_to(scanned):
                live += scanned.position.length
            elif (
                scanned.header.kind == records.BLOB and scanned.header.body_bytes >= HOLE_BYTES_MIN
            ):
                holes.append(_body_of(scanned))
        await asyncio.sleep(0)
    # The counter excludes records that died during the scan.
    missing = device.segment_live(segment) - live
    if missing > 0:
        raise Corrupt(BAD_ROW, f"{missing} live bytes of segment {segment} are not in the index")
    return holes


def _body_of(scanned: ScannedRecord) -> tuple[int, int]:
    position, size = scanned.position, scanned.header.body_bytes
    return position.offset + position.length - size, size
