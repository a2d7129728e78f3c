"""A little of many blobs: one call to each device that has some, instead of one for each blob.

Nothing is tried twice here. What a device does not give in time, or gives wrong, is left to whoever reads
blobs one by one, from all their copies.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec

from core.rpc.frame import Frame
from objectd import wire
from store.cluster import Target
from store.record import Extent

PATIENCE_S = 0.2
CALL_BYTES = 1024 * 1024  # of one answer, so that several devices and we can work at the same time


class Stretch(NamedTuple):
    """Bytes [start, start+length) of an extent."""

    extent: Extent
    start: int
    length: int


class Copy(NamedTuple):
    """Whom to ask for a blob, and for which piece of it."""

    target: Target
    piece: int


async def read_stretches(
    wanted: Sequence[Stretch],
    copy_of: Callable[[Extent], Copy | None],
    late: Callable[[Target], None],
) -> list[bytes | None]:
    """Verified bytes, or None for each that could not be had this way. `late` is told of devices that keep us waiting."""
    found: list[bytes | None] = [None] * len(wanted)
    calls: list[_Call] = []
    open_calls: dict[int, _Call] = {}
    copies: dict[bytes, Copy | None] = {}
    for number, stretch in enumerate(wanted):
        blob = stretch.extent.blob
        if blob not in copies:
            copies[blob] = copy_of(stretch.extent)
        copy = copies[blob]
        if copy is None:
            continue
        call = open_calls.get(copy.target.device)
        if call is None or call.byte_count + stretch.length > CALL_BYTES:
            call = open_calls[copy.target.device] = _Call(copy.target, late)
            calls.append(call)
        call.add(number, stretch, copy.piece)
    await asyncio.gather(*(call.run(found) for call in calls))
    return found


class _Call:
    """What one device is asked for at once."""

    def __init__(self, target: Target, late: Callable[[Target], None]) -> None:
        self._target = target
        self._late = late
        self._numbers: list[int] = []
        self._pieces: list[tuple[bytes, int, int, int]] = []
        self.byte_count = 0

    def add(self, number: int, stretch: Stretch, piece: int) -> None:
        """Ask for this too."""
        extent, start, length = stretch
        self._numbers.append(number)
        self._pieces.append((extent.blob, piece, extent.start + start, length))
        self.byte_count += length

    async def run(self, found: list[bytes | None]) -> None:
        """Put what comes and verifies in its place."""
        target, head = self._target, wire.encode(wire.GetStretches(self._pieces))
        try:
            async with asyncio.timeout(PATIENCE_S):
                frame = await target.bulk.ask(wire.GET_STRETCHES, target.device, head)
        except TimeoutError:
            self._late(target)
            return
        if frame.status == wire.OK:
            self._take(frame, found)

    def _take(self, frame: Frame, found: list[bytes | None]) -> None:
        try:
            sums = wire.decode_sums(frame.head)
        except msgspec.MsgspecError:
            return
        at = 0
        for number, (_, _, _, length), checksum in zip(
            self._numbers, self._pieces, sums, strict=False
        ):
            if not checksum:
                continue
            part = frame.body[at : at + length]
            at += length
            if wire.digest_of(part) == checksum:
                found[number] = bytes(part)
