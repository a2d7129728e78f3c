"""Space of dead blobs given back where they lie, on a disk that has no room to copy what lives beside them.

Only bodies go, out of sealed segments: every record still begins where it did, so a segment reads as before, and what a start would apply
again is dropped again by the log. A blob is dead once the index points elsewhere, which it does only after that is durable. An index that has
lost rows points elsewhere, too: so nothing goes unless as much is found to live in a segment as has been counted.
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
from objectd.log.segment_scanner import Scanned

log = logging.getLogger("ringstack.objectd")

HOLE_BYTES_MIN = 16 * KIB  # of less hardly a block would be whole
DEAD_BYTES_MIN = 1 * MIB  # since a segment was looked through last
BATCH_RECORDS = 256


async def punch_dead_blobs(device: Device) -> int:
    """Give back what sealed segments hold of dead blobs; how many bytes. Raises Corrupt, OSError."""
    given = 0
    # after a power loss this one may be written again, and there zeros are torn writes
    last, _ = device.log.synced
    for segment in device.log.segments:
        live = device.segment_live(segment)
        known = device.punched.get(segment, device.log.segment_bytes(segment))
        if segment >= last or known - live < DEAD_BYTES_MIN:
            continue
        device.punched[segment] = live
        holes = await _dead_bodies(device, segment)
        for start in range(0, len(holes), BATCH_RECORDS):
            batch = holes[start : start + BATCH_RECORDS]
            if not await device.log.punch(segment, batch):
                return given  # this file system cannot
            given += sum(length for _, length in batch)
    if given:
        log.info("%s: %d bytes of dead blobs given back", device.identity.name, given)
    return given


async def _dead_bodies(device: Device, segment: int) -> list[tuple[int, int]]:
    """(offset, length) of those that are worth a hole. Raises Corrupt(BAD_ROW) when the index lacks some of what lives."""
    scan = device.log.scan(segment)
    found: list[tuple[int, int]] = []
    live = 0
    while batch := await device.env.offload(lambda: list(itertools.islice(scan, BATCH_RECORDS))):
        for scanned in batch:
            if device.points_to(scanned):
                live += scanned.place.length
            elif (
                scanned.header.kind == records.BLOB and scanned.header.body_bytes >= HOLE_BYTES_MIN
            ):
                found.append(_body_of(scanned))
        await asyncio.sleep(0)
    missing = device.segment_live(segment) - live  # what has died meanwhile is not counted any more
    if missing > 0:
        raise Corrupt(BAD_ROW, f"{missing} living bytes of segment {segment} are not in the index")
    return found


def _body_of(scanned: Scanned) -> tuple[int, int]:
    place, size = scanned.place, scanned.header.body_bytes
    return place.offset + place.length - size, size
