"""Batched reads of small ranges of many blobs, with one call per device.

Nothing is retried here. If a device is late or returns bad data, the caller falls back to reading
that blob individually from all of its replicas.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import NamedTuple

from core.decoding import DECODE_ERRORS
from core.rpc.frame import Frame
from objectd import wire
from store.cluster import Target
from store.record import Extent

TIMEOUT_S = 0.2
# Maximum response size, so that several devices and this process can work concurrently.
CALL_BYTES = 1024 * 1024


class ByteRange(NamedTuple):
    """Bytes [start, start+length) of an extent."""

    extent: Extent
    start: int
    length: int


class ReadSource(NamedTuple):
    """The device to read a blob from, and the piece number to read."""

    target: Target
    piece: int


async def read_byte_ranges(
    byte_ranges: Sequence[ByteRange],
    source_of: Callable[[Extent], ReadSource | None],
    on_timeout: Callable[[Target], None],
    timeout_s: float = TIMEOUT_S,
) -> list[bytes | None]:
    """Return the verified bytes of each range, or None where the batch read failed.

    `on_timeout` is called for each device that times out.
    """
    results: list[bytes | None] = [None] * len(byte_ranges)
    calls: list[_BatchCall] = []
    open_calls: dict[int, _BatchCall] = {}
    sources: dict[bytes, ReadSource | None] = {}
    for number, byte_range in enumerate(byte_ranges):
        blob = byte_range.extent.blob
        if blob not in sources:
            sources[blob] = source_of(byte_range.extent)
        source = sources[blob]
        if source is None:
            continue
        call = open_calls.get(source.target.device)
        if call is None or call.byte_count + byte_range.length > CALL_BYTES:
            call = open_calls[source.target.device] = _BatchCall(source.target, on_timeout)
            calls.append(call)
        call.add(number, byte_range, source.piece)
    await asyncio.gather(*(call.run(results, timeout_s) for call in calls))
    return results


class _BatchCall:
    """One batched request to one device."""

    def __init__(self, target: Target, on_timeout: Callable[[Target], None]) -> None:
        self._target = target
        self._on_timeout = on_timeout
        self._numbers: list[int] = []
        self._pieces: list[tuple[bytes, int, int, int]] = []
        self.byte_count = 0

    def add(self, number: int, byte_range: ByteRange, piece: int) -> None:
        """Add a range to the request."""
        extent, start, length = byte_range
        self._numbers.append(number)
        self._pieces.append((extent.blob, piece, extent.start + start, length))
        self.byte_count += length

    async def run(self, results: list[bytes | None], timeout_s: float) -> None:
        """Send the request and store each verified range in its slot in `results`."""
        target, head = self._target, wire.encode(wire.GetByteRanges(self._pieces))
        try:
            async with asyncio.timeout(timeout_s):
                frame = await target.bulk.request(wire.GET_BYTE_RANGES, target.device, head)
        except TimeoutError:
            self._on_timeout(target)
            return
        if frame.status == wire.OK:
            self._store_results(frame, results)

    def _store_results(self, frame: Frame, results: list[bytes | None]) -> None:
        try:
            sums = wire.decode_sums(frame.head)
        except DECODE_ERRORS:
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
                results[number] = bytes(part)
