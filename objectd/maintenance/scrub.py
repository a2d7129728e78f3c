"""Periodic scrub that finds bit rot before the last good copy is needed.

A round reads and verifies every record of every segment, oldest first. Corrupt records are taken
out of service (`objectd.damage`) and reported to repair. If the chain of records is broken, the
index locates the records after the break. Compaction then salvages the good records of that
segment.

The rate is configurable and is reduced while clients are busy. The position survives a restart.
Reads bypass the page cache.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
from collections.abc import Callable, Iterator

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Corrupt
from core.limits import MIB
from objectd.device import Device
from objectd.index import rows
from objectd.index.segment_rows import (
    INDEX_BATCH_ROWS,
    IndexedRecord,
    mark_damaged,
    read_indexed_record,
    scan_indexed_records,
)
from objectd.log.segment_scanner import ScannedRecord

log = logging.getLogger("ringstack.objectd")

POSITION_FILE = "scrub.json"
RATE_BYTES_S = 20 * MIB
BUSY_SHARE = 0.25  # Share of the rate used while clients are busy.
BUSY_CALLS_S = 25.0
BATCH_BYTES = 1 * MIB
BATCH_RECORDS = 64
ROUND_INTERVAL_S = 6 * 3600.0  # Time from the start of one round to the start of the next.
SAVE_S = 20.0


class ScrubPosition(msgspec.Struct):
    """The scrub position of a device, stored in a small file at its root."""

    segment: int = 0
    offset: int = 0
    rounds: int = 0
    began_us: int = 0


class Scrub:
    """The scrubber of one device. `client_calls` returns the number of client calls so far."""

    def __init__(
        self,
        device: Device,
        *,
        rate_bytes_s: float = RATE_BYTES_S,
        client_calls: Callable[[], int] = lambda: 0,
    ) -> None:
        self._device = device
        self._rate = rate_bytes_s
        self._client_calls = client_calls
        self._position = _load_position(device)
        self._start_requested = asyncio.Event()
        self._saved_s = 0.0
        self._call_sample = (0.0, 0)
        device.damage.begin_scrub = self.begin

    # -- Rounds -----------------------------------------------------------------------------------

    def begin(self, rate_bytes_s: float | None = None) -> None:
        """Start a round now, optionally at a new permanent rate. A round in progress continues."""
        if rate_bytes_s is not None:
            self._rate = rate_bytes_s
        self._start_requested.set()

    async def run(self) -> None:
        """Run scrub rounds until the process exits or the device fails."""
        while True:
            await self._wait_for_next_round()
            if self._device.log.failed is not None:
                return  # Nothing can be repaired on a failed device.
            try:
                await self.run_round()
            except OSError as error:
                log.error("%s: scrub stopped: %s", self._device.identity.name, error)

    async def _wait_for_next_round(self) -> None:
        position = self._position
        if position.segment or position.offset:
            return  # A round is in progress.
        elapsed_s = (self._device.env.wall_us() - position.began_us) / 1e6
        wait_s = ROUND_INTERVAL_S - elapsed_s if 0 <= elapsed_s < ROUND_INTERVAL_S else 0.0
        if not position.began_us:
            wait_s = ROUND_INTERVAL_S * self._device.env.random()  # Stagger the devices of a node.
        try:
            async with asyncio.timeout(max(1.0, wait_s)):
                await self._start_requested.wait()
        except TimeoutError:
            pass
        self._start_requested.clear()

    async def run_round(self) -> int:
        """Scrub from the saved position and return the number of damaged items found.

        Raises:
            OSError: The disk has failed.
        """
        device, position = self._device, self._position
        damage_before = device.damage.detected_count
        if not position.segment:
            position.began_us = device.env.wall_us()
        for segment in device.log.segments:
            if segment < position.segment:
                continue
            if segment > position.segment:
                position.segment, position.offset = segment, 0
            await self._scrub_segment(segment)
        await self._scrub_index()
        position.segment = position.offset = 0
        position.rounds += 1
        device.damage.scrubbed, device.damage.scrub_rounds = 0.0, position.rounds
        await self._save()
        return device.damage.detected_count - damage_before

    async def _scrub_index(self) -> None:
        """Verify every index row, since responses and liveness decisions rely on them."""
        device = self._device
        start, end = rows.FIRST_KEY, rows.LAST_KEY
        try:
            while batch := list(itertools.islice(device.index.scan(start, end), INDEX_BATCH_ROWS)):
                for _, value in batch:
                    if value:
                        rows.without_sum(value)
                start = batch[-1][0] + b"\0"
                await self._throttle(sum(len(value) for _, value in batch))
        except Corrupt as error:
            device.damage.detected_count += 1
            device.on_index_corrupt(error)

    # -- Scrubbing one segment --------------------------------------------------------------------

    async def _scrub_segment(self, segment: int) -> None:
        """Verify a segment, starting at the current position."""
        device, position = self._device, self._position
        while True:
            try:
                await self._verify_scan(device.log.walk_verified(segment, position.offset))
                return
            except Corrupt as error:
                if segment not in device.log.segments:
                    return  # The segment was compacted meanwhile.
                log.error("%s: %s", device.identity.name, error.message)
            except OSError as error:
                self._raise_if_disk_failed(error)
            device.damage.broken_segments.add(segment)
            resume_offset = await self._find_resume_offset(segment, position.offset)
            if resume_offset is None:
                return
            position.offset = resume_offset

    async def _verify_scan(self, scan: Iterator[ScannedRecord]) -> None:
        """Verify the records of a scan. Raise Corrupt or OSError if the scan cannot continue."""
        device, position = self._device, self._position
        while True:
            batch, error = await device.env.offload(lambda: _next_batch(scan))
            size = 0
            for scanned in batch:
                if scanned.position.offset != position.offset:
                    await self._verify_gap(
                        scanned.position.segment, position.offset, scanned.position.offset
                    )
                if not scanned.intact:
                    device.damage.report_record(scanned)
                size += scanned.position.length
                position.offset = scanned.position.offset + scanned.position.length
            await self._throttle(size)
            if error is not None:
                raise error
            if not batch:
                return

    async def _verify_gap(self, segment: int, start: int, end: int) -> None:
        """Mark a damaged blob that the scan skipped between `start` and `end`."""
        async with contextlib.aclosing(
            scan_indexed_records(self._device, segment)
        ) as indexed_records:
            async for indexed in indexed_records:
                if start <= indexed.position.offset < end:
                    await self._verify(indexed)

    async def _find_resume_offset(self, segment: int, start: int) -> int | None:
        """Return the offset of the first intact record after `start`, where a scan failed.

        Records are located through the index, and corrupt ones on the way are marked as damaged.
        Return None if no intact record follows.
        """
        following = [
            candidate
            async for candidate in scan_indexed_records(self._device, segment)
            if candidate.position.offset >= start
        ]
        for indexed in sorted(following):
            if await self._verify(indexed) and indexed.position.offset > start:
                return indexed.position.offset
        return None

    async def _verify(self, indexed: IndexedRecord) -> bool:
        """Read one record and mark it if it is bad. Raise OSError if the disk has failed."""
        read = await read_indexed_record(self._device, indexed)
        await self._throttle(indexed.position.length)
        if read is None:
            mark_damaged(self._device, indexed)
        return read is not None

    # -- Pacing and position ----------------------------------------------------------------------

    def _raise_if_disk_failed(self, error: OSError) -> None:
        """Re-raise a read error if the whole disk has failed.

        An unreadable sector counts only as damage.
        """
        if not self._device.damage.record_read_error(error):
            raise error

    async def _throttle(self, byte_count: int) -> None:
        device = self._device
        loop = asyncio.get_running_loop()
        rate = self._rate * (BUSY_SHARE if self._clients_busy(loop.time()) else 1.0)
        device.damage.scrubbed = self._progress()
        if loop.time() - self._saved_s > SAVE_S:
            self._saved_s = loop.time()
            await self._save()
        await asyncio.sleep(byte_count / rate)

    def _clients_busy(self, now_s: float) -> bool:
        before_s, before = self._call_sample
        calls = self._client_calls()
        if now_s - before_s > 1.0:
            self._call_sample = (now_s, calls)
        return calls - before > BUSY_CALLS_S * max(1.0, now_s - before_s)

    def _progress(self) -> float:
        """Return the fraction of the log that this round has covered, from 0 to 1."""
        log_, position = self._device.log, self._position
        sizes = {number: log_.segment_bytes(number) for number in log_.segments}
        finished_bytes = sum(size for number, size in sizes.items() if number < position.segment)
        return min(1.0, (finished_bytes + position.offset) / max(1, sum(sizes.values())))

    async def _save(self) -> None:
        data = msgspec.json.encode(self._position)
        try:
            await self._device.env.offload(
                lambda: self._device.disk.write_file(POSITION_FILE, data)
            )
        except OSError as error:
            log.debug(
                "%s: could not save the scrub position: %s", self._device.identity.name, error
            )


def _load_position(device: Device) -> ScrubPosition:
    try:
        stored = device.disk.read_file(POSITION_FILE)
        position = (
            ScrubPosition() if stored is None else msgspec.json.decode(stored, type=ScrubPosition)
        )
    except (OSError, *DECODE_ERRORS):
        position = ScrubPosition()
    device.damage.scrub_rounds = position.rounds
    return position


def _next_batch(scan: Iterator[ScannedRecord]) -> tuple[list[ScannedRecord], Exception | None]:
    """Return the next batch of records, and the error that ended the scan, if any."""
    batch: list[ScannedRecord] = []
    size = 0
    try:
        for scanned in itertools.islice(scan, BATCH_RECORDS):
            batch.append(scanned)
            size += scanned.position.length
            if size > BATCH_BYTES:
                break
    except (Corrupt, OSError) as error:
        return batch, error
    return batch, None
