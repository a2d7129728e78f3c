"""Check that every referenced blob has all its pieces, and that every stored blob is referenced.

The pieces that the devices list and the references in their records go into a `Ledger`, which
returns them side by side. Listing a device's pieces also recounts its partition tables.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence

from core.ballot import clock_of
from core.errors import Corrupt
from objectd import maintenance_wire, wire
from objectd.index import rows
from objectd.maintenance_wire import GenerationState, ReferencingRecord
from ringstack.fsck.findings import Finding, Report
from ringstack.fsck.ledger import Ledger
from ringstack.fsck.page_check import record_pages
from ringstack.fsck.pieces import MissingPieces, Place, missing_pieces
from ringstack.fsck.shard_check import is_stale
from ringstack.fsck.survey import ATTEMPTS, PAGE_SIZE, Survey, fetch_stats
from store import names
from store.cluster import Target
from store.record import Extent
from store.repair.peers import call_for_body

# The number of pieces, their size and their digest, by `maintenance_wire.piece_partition`.
PartitionTables = dict[bytes, tuple[int, int, bytes]]


class BlobCheck:
    """The check of all blobs.

    `reference_devices` names the device whose records represent a range. For other ranges, the
    newest version of each record is checked. `sweeps` holds each device's garbage collection state.
    """

    def __init__(
        self,
        survey: Survey,
        ledger: Ledger,
        reference_devices: Mapping[bytes, int],
        sweeps: Sequence[GenerationState],
    ) -> None:
        self._survey = survey
        self._report = survey.report
        self._ledger = ledger
        self._reference_devices = reference_devices
        self._sweeps = sweeps

    async def run(self) -> None:
        """Check every blob, and add the findings to the report."""
        await self._survey.on_each_device(self._list_pieces)
        await self._survey.on_each_device(self._list_records)
        for row in self._ledger.disputed():
            self._add_record(row)
        unreferenced, overdue = self._match_pieces_with_references()
        await self._recheck_records()
        if not overdue.clean and not await self._was_written_since_sweep():
            self._report.merge(overdue)
            unreferenced -= overdue.counts.total()
        if unreferenced:
            self._report.notes.append(
                f"{unreferenced} blobs are not referenced yet, or await the next sweep"
            )

    # -- Pieces -----------------------------------------------------------------------------------

    async def _list_pieces(self, target: Target) -> None:
        """Record a device's blob replicas and fragments, and check its per-partition totals."""
        for attempt in range(ATTEMPTS):
            if attempt:
                self._ledger.remove_pieces(target.device)
            recorded = await _partition_tables(target)
            counted = await self._count_pieces(target)
            if counted == recorded:
                return
            if await _partition_tables(target) == recorded:
                keys = counted.keys() | recorded.keys()
                wrong = sum(counted.get(key) != recorded.get(key) for key in keys)
                name = self._survey.device_names[target.device]
                self._report.add_finding("count", f"{name}: {wrong} partition tables")
                return

    async def _count_pieces(self, target: Target) -> PartitionTables:
        counted: PartitionTables = {}
        phase = f"pieces of {self._survey.device_names[target.device]}"
        after, listed = b"", 0
        while True:
            head = wire.encode(maintenance_wire.BlobsCall(after, PAGE_SIZE))
            page = maintenance_wire.decode_blobs(
                await call_for_body(target.link, wire.BLOBS, target.device, head)
            )
            for row in page:
                partition = self._survey.placement.epoch.partition(row.blob)
                key = maintenance_wire.piece_partition(row.policy, partition, row.fragment)
                count, size, digest = counted.get(key, (0, 0, bytes(16)))
                digest = rows.xor_digests(digest, rows.piece_digest(row.blob))
                counted[key] = (count + 1, size + row.size, digest)
            self._ledger.add_pieces(target.device, page)
            listed += len(page)
            self._survey.progress(phase, listed, 0)
            if len(page) < PAGE_SIZE:
                return counted
            after = page[-1].blob + bytes((page[-1].fragment,))

    # -- Records ----------------------------------------------------------------------------------

    async def _list_records(self, target: Target) -> None:
        after = b""
        while True:
            head = wire.encode(maintenance_wire.ReferencesCall(0, False, after))
            body = await call_for_body(target.link, wire.REFERENCES, target.device, head)
            page = maintenance_wire.decode_references(body)
            for row in page.rows:
                reference_device = self._reference_devices.get(row.range_id)
                if reference_device == target.device:
                    self._add_record(row)
                elif reference_device is None:
                    self._ledger.add_disputed(row)
            self._survey.progress("records", self._report.checked["records"], 0)
            after = page.after
            if not after:
                return

    def _add_record(self, row: ReferencingRecord) -> None:
        self._report.checked["records"] += 1
        self._ledger.add_record(row.range_id, row.name, self._blobs(row.name, row.meta))
        record_pages(self._ledger, row)

    def _blobs(self, name: bytes, meta: bytes) -> Iterable[Extent]:
        try:
            return names.blobs_of(meta)
        except Corrupt as error:
            self._report.add_finding("bad", f"record {name!r}: {error.message}")
            return ()

    def _match_pieces_with_references(self) -> tuple[int, Report]:
        """Queue the records with incomplete blobs for a recheck, and find the unreferenced blobs.

        Return the number of unreferenced blobs, and findings for those that two passes have seen.
        """
        checked, device_names = self._report.checked, self._survey.device_names
        # A running or postponed pass has not dropped anything yet.
        swept = max((state.number - state.complete for state in self._sweeps), default=0)
        unreferenced, overdue = 0, Report()
        for blob, places, stamp, references in self._ledger.blobs():
            checked["blobs"] += bool(places)
            checked["pieces"] += len(places)
            if checked["blobs"] % PAGE_SIZE == 0:
                self._survey.progress("blobs", checked["blobs"], 0)
            is_referenced = False
            for record, policy, blob_size in references:
                is_referenced = True
                if self._missing_pieces(blob, policy, blob_size, places) is not None:
                    self._ledger.add_suspect(0, record)
            if is_referenced:
                continue
            unreferenced += 1
            if stamp < swept - 1:
                where = ", ".join(sorted({device_names[device] for device, _ in places}))
                overdue.add_finding("orphan", f"blob {blob.hex()} on {where}")
        return unreferenced, overdue

    def _missing_pieces(
        self, blob: bytes, policy_id: int, blob_size: int, places: Sequence[Place]
    ) -> MissingPieces | None:
        placement = self._survey.placement
        policy = placement.policies[policy_id]

        def primary_of(number: int) -> str:
            return self._survey.device_names[placement.blob_targets(blob, policy)[number].device]

        return missing_pieces(policy, blob_size, places, primary_of)

    # -- Rechecks ---------------------------------------------------------------------------------

    async def _recheck_records(self) -> None:
        """Read the suspect records again, and report those whose blobs remain incomplete."""
        for attempt in range(ATTEMPTS):
            has_suspects = False
            stale: dict[bytes, bool] = {}  # By range. A split may finish between two attempts.
            for record, range_id, name in self._ledger.suspects(attempt):
                if stale.get(range_id):
                    continue
                findings = await self._incomplete_blobs(range_id, name)
                if findings and range_id not in stale:
                    stale[range_id] = await is_stale(self._survey, range_id)
                if stale.get(range_id):
                    continue
                if attempt == ATTEMPTS - 1:
                    for finding in findings:
                        self._report.add_finding(*finding)
                elif findings:
                    has_suspects = True
                    self._ledger.add_suspect(attempt + 1, record)
            if not has_suspects:
                return
            await asyncio.sleep(self._survey.recheck_s)

    async def _incomplete_blobs(self, range_id: bytes, name: bytes) -> list[Finding]:
        meta = await self._survey.newest_meta(range_id, name, wire.HAS_BLOBS)
        extents = {} if meta is None else {e.blob: e for e in self._blobs(name, meta)}
        findings = []
        for blob, extent in extents.items():
            places = await self._piece_locations(extent)
            missing = self._missing_pieces(blob, extent.policy, extent.blob_size, places)
            if missing is not None:
                findings.append(missing.finding(repr(name.decode()), blob))
        if findings and meta is not None and await self._survey.is_orphan(range_id, name, meta):
            return []
        return findings

    async def _piece_locations(self, extent: Extent) -> list[Place]:
        """Query every device for the replicas or fragments of an extent's blob."""
        policy = self._survey.placement.policies[extent.policy]
        numbers = sorted({*range(policy.width), 64})
        places: list[Place] = []
        head = wire.encode(maintenance_wire.HaveCall([(extent.blob, number) for number in numbers]))
        for target in self._survey.targets.values():
            body = await call_for_body(target.link, wire.HAVE, target.device, head)
            for number, is_present in zip(numbers, maintenance_wire.decode_have(body), strict=True):
                if is_present:
                    places.append((target.device, number))
        return places

    # -- Orphans ----------------------------------------------------------------------------------

    async def _was_written_since_sweep(self) -> bool:
        """Return True if a record may have changed since the last completed pass began.

        An old blob may then have lost its last reference after that pass, which rightly spared it.
        Neither the blob nor the new record shows when that happened.
        """
        if any(state.complete for state in self._sweeps):
            return True  # The devices report only the start of the pass that is running.
        newest_us = 0

        async def find_newest_write(target: Target) -> None:
            nonlocal newest_us
            range_ids = self._survey.ranges_of(target)
            for start in range(0, len(range_ids), PAGE_SIZE):
                for stats in await fetch_stats(target, range_ids[start : start + PAGE_SIZE]):
                    newest_us = max(newest_us, clock_of(stats.top))

        await self._survey.on_each_device(find_newest_write)
        return newest_us >= min(state.started_us for state in self._sweeps if state.number)


async def _partition_tables(target: Target) -> PartitionTables:
    tables: PartitionTables = {}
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
