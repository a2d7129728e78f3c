"""Consistency check of a whole cluster through its device links, running or not.

The check compares the replicas of each range with each other and with their statistics. It looks up
every record's blobs among the pieces that the devices list, and recounts the partition tables.

Data changes in a live cluster, so an apparent problem is rechecked several times before it is
reported. Memory use is about 300 bytes per blob, plus the names of one range at a time.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable

import msgspec

from cli.fsck.findings import Finding, Report
from cli.fsck.pieces import BlobPieces, MissingPieces, missing_pieces
from cli.fsck.ranges import (
    ReplicaListing,
    check_statistics,
    disputed_names,
    find_lagging_replicas,
    summarize_listing,
)
from core import checksum
from core.ballot import ZERO
from core.errors import Corrupt, RingstackError, Unavailable
from core.rpc.frame import Frame
from objectd import maintenance_wire, wire
from objectd.index import rows
from store import names
from store.cluster import Cluster, Target
from store.record import Extent
from store.repair.peers import call_device, call_for_body

PAGE_SIZE = 2_000
ATTEMPTS = 4
RECHECK_S = 0.7
READ_CONCURRENCY = 16  # Concurrent reads.
RANGE_CONCURRENCY = 8
SAMPLE_SIZE = 500  # Names per range that are rechecked individually.

# Called with the phase, the completed count and the total.
Progress = Callable[[str, int, int], None]


class Checker:
    """One run of the consistency check, which reports its progress to `progress`."""

    def __init__(
        self,
        cluster: Cluster,
        progress: Progress,
        *,
        deep: bool,
        down: bool = False,
        again_s: float = RECHECK_S,
    ) -> None:
        # Captured once, because the ring may change during the check.
        self._placement = cluster.placement
        self._progress = progress
        self._deep = deep
        # If True, only this process serves the devices, so they are read-only and unchanging.
        self._offline = down
        self._recheck_s = 0.0 if down else again_s
        self._targets: dict[int, Target] = {}
        self._device_names = {device.id: device.name for device in cluster.epoch.devices}
        self._ranges: dict[bytes, set[int]] = defaultdict(set)
        # Per range, the device whose records are checked, or -1 if the replicas disagree.
        self._reference_replicas: dict[bytes, int] = {}
        self._pieces: dict[bytes, BlobPieces] = {}
        self._disputed_records: dict[tuple[bytes, bytes], maintenance_wire.ReferencingRecord] = {}
        self._records_to_recheck: list[maintenance_wire.ReferencingRecord] = []
        self._swept = 0  # The last completed sweep pass.
        self.report = Report()

    async def run(self) -> Report:
        """Run all checks and return the report."""
        await self._check_devices()
        await self._list_ranges()
        await self._compare_ranges()
        for target in self._targets.values():
            await self._run_on_device(target, self._list_pieces(target))
        await self._check_records()
        self._check_orphans()
        if self._deep:
            await self._read_everything()
        checked = self.report.checked
        checked["blobs"] = len(self._pieces)
        checked["pieces"] = sum(len(blob_pieces.places) for blob_pieces in self._pieces.values())
        return self.report

    async def _run_on_device(self, target: Target, check) -> None:  # type: ignore[no-untyped-def]  # noqa: ANN001
        """Await `check`, and record a finding if the device stops responding."""
        try:
            await check
        except (Unavailable, Corrupt) as error:
            self.report.add_finding("away", f"{self._device_names[target.device]}: {error.message}")

    # -- Devices ----------------------------------------------------------------------------------

    async def _check_devices(self) -> None:
        epoch = self._placement.epoch.number
        for target in self._placement.targets.values():
            name = self._device_names[target.device]
            try:
                frame = await call_device(target.link, wire.GENERATION, target.device, b"")
                body = await call_for_body(target.link, wire.STATUS, target.device, b"")
            except Unavailable:
                self.report.add_finding("away", f"{name} is unreachable")
                continue
            self._targets[target.device] = target
            state = maintenance_wire.decode_generation(frame.head)
            # A running or postponed sweep pass has not dropped anything yet.
            swept = state.number - state.complete
            self._swept = max(self._swept, swept)
            if frame.epoch != epoch:
                self.report.notes.append(f"{name} uses ring epoch {frame.epoch}, not {epoch}")
            for status in wire.decode_status(body):
                if status.device == target.device:
                    self._check_status(name, status)
        self.report.checked["devices"] = len(self._targets)
        if self._placement.epoch.joint:
            self.report.notes.append(f"a rebalance is in progress: epoch {epoch} is a joint epoch")

    def _check_status(self, name: str, status: wire.DeviceStatus) -> None:
        if not (self._offline or status.writable):
            self.report.add_finding("read-only", f"{name} rejects writes")
        if status.doubt:
            self.report.add_finding(
                "away", f"{name} may have lost records and is recovering them from other replicas"
            )
        if status.damaged:
            self.report.add_finding("bad", f"{name}: {status.damaged} corrupt records")

    # -- Ranges -----------------------------------------------------------------------------------

    async def _list_ranges(self) -> None:
        for target in self._targets.values():
            await self._run_on_device(target, self._list_device_ranges(target))

    async def _list_device_ranges(self, target: Target) -> None:
        after = b""
        while True:
            head = wire.encode(maintenance_wire.RangesCall(after, PAGE_SIZE))
            page = maintenance_wire.decode_ranges(
                await call_for_body(target.link, wire.RANGES, target.device, head)
            )
            for row in page:
                self._ranges[row.range_id].add(target.device)
            if len(page) < PAGE_SIZE:
                return
            after = page[-1].range_id

    async def _compare_ranges(self) -> None:
        total = len(self._ranges)
        self.report.checked["ranges"] = total
        range_ids = sorted(self._ranges)
        for start in range(0, total, RANGE_CONCURRENCY):
            self._progress("index ranges", start, total)
            batch = range_ids[start : start + RANGE_CONCURRENCY]
            for findings in await asyncio.gather(
                *(self._compare_with_retries(range_id) for range_id in batch)
            ):
                for finding in findings:
                    self.report.add_finding(*finding)
        self._progress("index ranges", total, total)

    async def _compare_with_retries(self, range_id: bytes) -> list[Finding]:
        """Compare a range's replicas until they agree, and return the last attempt's findings.

        A range is a set of records that are listed together, such as a bucket's objects.
        """
        for attempt in range(ATTEMPTS):
            findings = await self._compare(range_id)
            if not findings:
                break
            if attempt < ATTEMPTS - 1:
                await asyncio.sleep(self._recheck_s)
        return findings

    async def _compare(self, range_id: bytes) -> list[Finding]:
        """Compare the replicas of one range of records once, and return the inconsistencies."""
        targets, majority, _ = self._placement.index_replicas(range_id)
        replicas: dict[int, ReplicaListing] = {}
        findings: list[Finding] = []
        listings = await asyncio.gather(
            *(self._list_replica(target, range_id) for target in targets), return_exceptions=True
        )
        for position, listing in enumerate(listings):
            name = self._device_names[targets[position].device]
            if isinstance(listing, RingstackError):
                # An unreachable device has already been reported.
                if targets[position].device in self._targets:
                    findings.append(Finding("away", f"{name}: {listing.message}"))
            elif isinstance(listing, BaseException):
                raise listing
            else:
                replicas[position] = listing
                findings += check_statistics(name, range_id, listing)
        disputed = disputed_names(replicas, majority.total)
        self._reference_replicas[range_id] = (
            -1 if disputed or not replicas else targets[min(replicas)].device
        )
        names_of = {p: self._device_names[target.device] for p, target in enumerate(targets)}
        ballots = await self._persistent_disagreements(range_id, disputed)
        findings += find_lagging_replicas(range_id, ballots, names_of, majority)
        findings += await self._find_stray_registers(
            range_id, {target.device for target in targets}
        )
        if not findings:
            counts = [len(replica.ballots) for replica in replicas.values()]
            self.report.checked["registers"] += max(counts, default=0)
        return findings

    async def _persistent_disagreements(
        self, range_id: bytes, disputed: list[str]
    ) -> dict[str, dict[int, bytes]]:
        """Recheck the names in `disputed`, and return those on which the replicas still differ.

        The result maps each name to its ballots by replica position. Only the first `SAMPLE_SIZE`
        names are rechecked. If all of those still differ, the remaining names are assumed to differ
        too.
        """
        ballots: dict[str, dict[int, bytes]] = {}
        sample = disputed[:SAMPLE_SIZE]
        for attempt in range(ATTEMPTS):
            for start in range(0, len(sample), READ_CONCURRENCY):
                batch = sample[start : start + READ_CONCURRENCY]
                batch_ballots = await asyncio.gather(
                    *(self._ballots(range_id, name) for name in batch)
                )
                ballots.update(zip(batch, batch_ballots, strict=True))
            sample = [name for name in sample if len(set(ballots[name].values())) > 1]
            if not sample:
                return {}
            if attempt < ATTEMPTS - 1:
                await asyncio.sleep(self._recheck_s)
        stuck = sample
        if len(stuck) == SAMPLE_SIZE:
            for name in disputed[SAMPLE_SIZE:]:
                ballots[name] = await self._ballots(range_id, name)
            stuck = disputed
        return {name: ballots[name] for name in stuck}

    async def _ballots(self, range_id: bytes, name: str) -> dict[int, bytes]:
        """Return the version (Paxos ballot) of the record `name` on each replica, by position.

        The ballot is ZERO if reading the record from that replica returns an error status.
        """
        call = wire.Read(range_id, name.encode(), wire.ANY_STAGE, wire.WANT_BALLOT, wire.ANY_CONFIG)
        head = wire.encode(call)
        targets = self._placement.index_replicas(range_id).targets
        frames = await asyncio.gather(
            *(target.link.request(wire.READ, target.device, head) for target in targets)
        )
        return {
            position: wire.decode_replica_state(frame.head).ballot
            if frame.status == wire.OK
            else ZERO
            for position, frame in enumerate(frames)
        }

    async def _find_stray_registers(self, range_id: bytes, primaries: set[int]) -> list[Finding]:
        findings = []
        for device in (self._ranges[range_id] - primaries) & self._targets.keys():
            stats = await self._stats(self._targets[device], range_id)
            if stats.stored_count and not self._placement.epoch.joint:
                name, count = self._device_names[device], stats.stored_count
                text = f"{name} holds {count} registers of range {range_id.hex()}"
                findings.append(Finding("stray", text))
        return findings

    async def _list_replica(self, target: Target, range_id: bytes) -> ReplicaListing:
        """Return a replica's listing and statistics, or raise Unavailable.

        If the statistics change during the listing, it is repeated, up to `ATTEMPTS` times in all.
        """
        if target.device not in self._targets:
            raise Unavailable("Away", "the device is unreachable")
        for _ in range(ATTEMPTS):
            before = await self._stats(target, range_id)
            listed = (
                [row async for row in self._rows(target, range_id)] if before.stored_count else []
            )
            after = await self._stats(target, range_id)
            if before == after:
                break
        return summarize_listing(listed, before)

    async def _stats(self, target: Target, range_id: bytes) -> wire.RangeStats:
        head = wire.encode(wire.StatsCall([range_id], [wire.ANY_CONFIG]))
        return wire.decode_stats(await call_for_body(target.link, wire.STATS, target.device, head))[
            0
        ]

    async def _rows(self, target: Target, range_id: bytes) -> AsyncIterator[wire.Row[object]]:
        marker = b""
        while True:
            call = wire.ListCall(
                range_id,
                wire.ANY_STAGE,
                wire.ANY_CONFIG,
                b"",
                b"",
                marker,
                b"",
                PAGE_SIZE,
                reverse=False,
                dead=True,
            )
            body = await call_for_body(target.link, wire.LIST, target.device, wire.encode(call))
            page: wire.Page[object] = wire.page_decoder(object).decode(body)
            for row in page.rows:
                yield row
            if not page.truncated:
                return
            marker = page.rows[-1].name.encode()

    # -- Pieces -----------------------------------------------------------------------------------

    async def _list_pieces(self, target: Target) -> None:
        """Record a device's blob replicas and fragments, and check its per-partition totals."""
        for attempt in range(ATTEMPTS):
            before = await self._partition_tables(target)
            counted, listed = await self._count_pieces(target)
            if await self._partition_tables(target) == before or attempt == ATTEMPTS - 1:
                break
        for blob, number, stamp in listed:
            blob_pieces = self._pieces.setdefault(blob, BlobPieces([]))
            blob_pieces.places.append((target.device, number))
            blob_pieces.stamp = max(blob_pieces.stamp, stamp)
        if counted != before and await self._partition_tables(target) == before:
            wrong = sum(
                counted.get(key) != before.get(key) for key in counted.keys() | before.keys()
            )
            self.report.add_finding(
                "count", f"{self._device_names[target.device]}: {wrong} partition tables"
            )

    async def _partition_tables(self, target: Target) -> dict[bytes, tuple[int, int, bytes]]:
        tables: dict[bytes, tuple[int, int, bytes]] = {}
        after = b""
        while True:
            head = wire.encode(maintenance_wire.PartitionsCall(after, PAGE_SIZE))
            body = await call_for_body(target.link, wire.PARTITIONS, target.device, head)
            page = maintenance_wire.decode_pieces(body)
            for row in page:
                tables[row.key] = (row.pieces, row.size_bytes, row.digest)
            if len(page) < PAGE_SIZE:
                return tables
            after = page[-1].key

    async def _count_pieces(
        self, target: Target
    ) -> tuple[dict[bytes, tuple[int, int, bytes]], list[tuple[bytes, int, int]]]:
        counted: dict[bytes, tuple[int, int, bytes]] = {}
        listed: list[tuple[bytes, int, int]] = []
        after = b""
        while True:
            head = wire.encode(maintenance_wire.BlobsCall(after, PAGE_SIZE))
            page = maintenance_wire.decode_blobs(
                await call_for_body(target.link, wire.BLOBS, target.device, head)
            )
            for row in page:
                partition = self._placement.epoch.partition(row.blob)
                key = maintenance_wire.piece_partition(row.policy, partition, row.fragment)
                count, size, digest = counted.get(key, (0, 0, bytes(16)))
                digest = rows.xor_digests(digest, rows.piece_digest(row.blob))
                counted[key] = (count + 1, size + row.size, digest)
                listed.append((row.blob, row.fragment, row.stamp))
            self._progress(f"pieces of {self._device_names[target.device]}", len(listed), 0)
            if len(page) < PAGE_SIZE:
                return counted, listed
            after = page[-1].blob + bytes((page[-1].fragment,))

    # -- Records and their blobs ------------------------------------------------------------------

    async def _check_records(self) -> None:
        for target in self._targets.values():
            await self._run_on_device(target, self._check_device_records(target))
        for row in self._disputed_records.values():
            self._check_record(row)
        for attempt in range(ATTEMPTS):
            if not self._records_to_recheck:
                return
            if attempt:
                await asyncio.sleep(self._recheck_s)
            disputed, self._records_to_recheck = self._records_to_recheck, []
            for row in disputed:
                await self._recheck_record(row, last=attempt == ATTEMPTS - 1)

    async def _check_device_records(self, target: Target) -> None:
        after = b""
        while True:
            head = wire.encode(maintenance_wire.ReferencesCall(0, False, after))
            body = await call_for_body(target.link, wire.REFERENCES, target.device, head)
            page = maintenance_wire.decode_references(body)
            for row in page.rows:
                reference_device = self._reference_replicas.get(row.range_id, -1)
                if reference_device == target.device:
                    self._check_record(row)
                elif reference_device < 0:
                    key = (row.range_id, row.name)
                    newest_row = self._disputed_records.get(key)
                    if newest_row is None or row.ballot > newest_row.ballot:
                        self._disputed_records[key] = row
            self._progress("records", self.report.checked["records"], 0)
            after = page.after
            if not after:
                return

    def _check_record(self, row: maintenance_wire.ReferencingRecord) -> None:
        """Mark a record's blobs as referenced, and queue a recheck if pieces are missing."""
        self.report.checked["records"] += 1
        is_complete = True
        for extent in self._blobs(row):
            pieces = self._pieces.get(extent.blob)
            if pieces is not None:
                pieces.named = True
            is_complete = is_complete and self._missing_pieces(extent, pieces) is None
        if not is_complete:
            self._records_to_recheck.append(row)

    def _blobs(self, row: maintenance_wire.ReferencingRecord) -> Iterable[Extent]:
        try:
            return names.blobs_of(row.meta)
        except Corrupt as error:
            self.report.add_finding("bad", f"record {row.name!r}: {error.message}")
            return ()

    def _missing_pieces(self, extent: Extent, pieces: BlobPieces | None) -> MissingPieces | None:
        policy = self._placement.policies[extent.policy]
        primaries = {
            position: self._device_names[target.device]
            for position, target in enumerate(self._placement.blob_targets(extent.blob, policy))
        }
        return missing_pieces(extent, pieces, policy, primaries)

    async def _recheck_record(self, row: maintenance_wire.ReferencingRecord, *, last: bool) -> None:
        """Read a record again, and check whether its blobs still lack replicas or fragments.

        If they do, queue another recheck, or add a finding if this is the `last` attempt.
        """
        current = await self._newest_record(row)
        if current is None:
            return
        for extent in {extent.blob: extent for extent in self._blobs(current)}.values():
            pieces = await self._piece_locations(extent)
            missing = self._missing_pieces(extent, pieces)
            if missing is None:
                continue
            if not last:
                self._records_to_recheck.append(current)
                return
            self.report.add_finding(*missing.finding(repr(row.name.decode()), extent.blob))

    async def _newest_record(
        self, row: maintenance_wire.ReferencingRecord
    ) -> maintenance_wire.ReferencingRecord | None:
        best: maintenance_wire.ReferencingRecord | None = None
        highest_ballot = b""
        call = wire.Read(row.range_id, row.name, wire.ANY_STAGE, wire.WANT_META, wire.ANY_CONFIG)
        for target in self._placement.index_replicas(row.range_id).targets:
            if target.device not in self._targets:
                continue
            frame = await target.link.request(wire.READ, target.device, wire.encode(call))
            if frame.status != wire.OK:
                continue
            register = wire.decode_replica_state(frame.head)
            if register.ballot > highest_ballot:
                highest_ballot = register.ballot
                start = register.summary_bytes
                meta = bytes(frame.body[start : start + register.meta_bytes])
                live = register.flags & wire.HAS_BLOBS
                best = (
                    maintenance_wire.ReferencingRecord(row.range_id, row.name, highest_ballot, meta)
                    if live
                    else None
                )
        return best

    async def _piece_locations(self, extent: Extent) -> BlobPieces:
        """Query every device for the replicas or fragments of an extent's blob."""
        policy = self._placement.policies[extent.policy]
        numbers = sorted({*range(policy.width), 64})
        blob_pieces = BlobPieces([])
        head = wire.encode(maintenance_wire.HaveCall([(extent.blob, number) for number in numbers]))
        for target in self._targets.values():
            body = await call_for_body(target.link, wire.HAVE, target.device, head)
            for number, is_present in zip(numbers, maintenance_wire.decode_have(body), strict=True):
                if is_present:
                    blob_pieces.places.append((target.device, number))
        return blob_pieces

    def _check_orphans(self) -> None:
        """Report the unreferenced blobs that garbage collection should already have deleted."""
        recent = 0
        for blob, blob_pieces in self._pieces.items():
            if blob_pieces.named:
                continue
            if blob_pieces.stamp < self._swept - 1:
                where = ", ".join(
                    sorted({self._device_names[device] for device, _ in blob_pieces.places})
                )
                self.report.add_finding("orphan", f"blob {blob.hex()} on {where}")
            else:
                recent += 1
        if recent:
            self.report.notes.append(
                f"{recent} blobs are not referenced yet, or await the next sweep"
            )

    # -- Deep verification ------------------------------------------------------------------------

    async def _read_everything(self) -> None:
        by_device: dict[int, list[tuple[bytes, int]]] = defaultdict(list)
        for blob, blob_pieces in self._pieces.items():
            for device, number in blob_pieces.places:
                by_device[device].append((blob, number))
        total = sum(map(len, by_device.values()))
        done = 0
        for device, device_pieces in by_device.items():
            target = self._targets[device]
            for start in range(0, len(device_pieces), READ_CONCURRENCY):
                batch = device_pieces[start : start + READ_CONCURRENCY]
                reads = [self._read_piece(target, blob, number) for blob, number in batch]
                await asyncio.gather(*reads)
                done += len(batch)
                self._progress("reading pieces", done, total)
        for target in self._targets.values():
            await self._run_on_device(target, self._read_registers(target))

    async def _read_piece(self, target: Target, blob: bytes, number: int) -> None:
        head = wire.encode(wire.GetBlob(blob, number, 0, 1 << 40))
        frame = await target.bulk.request(wire.GET_BLOB, target.device, head)
        self.report.checked["bytes"] += len(frame.body)
        if frame.status == wire.ABSENT:
            return  # The blob was dropped meanwhile.
        if frame.status != wire.OK or not _checksums_match(frame):
            name = self._device_names[target.device]
            self.report.add_finding("bad", f"{name}: piece {number} of blob {blob.hex()}")

    async def _read_registers(self, target: Target) -> None:
        device_ranges = [
            candidate_id
            for candidate_id, devices in self._ranges.items()
            if target.device in devices
        ]
        for number, range_id in enumerate(device_ranges):
            self._progress(
                f"reading registers of {self._device_names[target.device]}",
                number,
                len(device_ranges),
            )
            batch: list[str] = []
            async for row in self._rows(target, range_id):
                batch.append(row.name)
                if len(batch) == READ_CONCURRENCY * 4:
                    await self._read_batch(target, range_id, batch)
                    batch = []
            await self._read_batch(target, range_id, batch)

    async def _read_batch(self, target: Target, range_id: bytes, batch: list[str]) -> None:
        await asyncio.gather(*(self._read_register(target, range_id, name) for name in batch))

    async def _read_register(self, target: Target, range_id: bytes, name: str) -> None:
        call = wire.Read(range_id, name.encode(), wire.ANY_STAGE, wire.WANT_ALL, wire.ANY_CONFIG)
        frame = await target.link.request(wire.READ, target.device, wire.encode(call))
        self.report.checked["bytes"] += len(frame.body)
        good = frame.status == wire.OK
        if good:
            register = wire.decode_replica_state(frame.head)
            good = not register.meta_bytes or wire.digest_of(frame.body) == register.digest
        if not good:
            where = (
                f"{self._device_names[target.device]}: register {name!r} of range {range_id.hex()}"
            )
            self.report.add_finding("bad", where)


def _checksums_match(frame: Frame) -> bool:
    try:
        header = wire.decode_blob_bytes(frame.head)
    except msgspec.MsgspecError:
        return False
    return checksum.sums_match(frame.body, header.sums) and header.size == len(frame.body)
