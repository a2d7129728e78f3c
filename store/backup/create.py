"""Copying of a snapshot of the ring to a repository.

A range is cut into pages at names that a hash selects, so a change affects only its own page. A
page's ID follows from a scan of the index. The records of an unchanged page are never read.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import itertools
from collections import Counter
from collections.abc import AsyncIterator, Container, Coroutine, Iterable, Iterator

import xxhash

from core.ballot import BALLOT_BYTES
from core.errors import Corrupt, NotFound, Unavailable
from core.limits import KIB, STRIPE_BYTES
from objectd import maintenance_wire, wire
from objectd.snapshot_wire import STATE, Body
from store.backup.format import Manifest, Range, Record, encode
from store.backup.packs import QUERY_IDS, Block, Packs, PackWriter, Progress
from store.backup.snapshot import RingSnapshot, Row, SnapshotLost, SnapshotRange
from store.blob.batch_read import ByteRange
from store.blob.blobs import Blobs
from store.cluster import Cluster
from store.concurrent import map_concurrently, run_concurrently
from store.layout import layout_of
from store.objects.reader_leases import LEASE_RANGE
from store.objects.reaper import RETIRED_RANGE
from store.record import Extent
from store.repair.peers import TIMEOUT_S, call_for_body

PAGE_ROWS, PAGE_ROWS_MAX = 8, 64  # The mean and the maximum.
BATCH_PAGES = wire.ACCEPTS_MAX // PAGE_ROWS_MAX
EMBEDDED_BYTES_MAX = 128  # Longer inline data is a chunk, which a changed page does not repeat.
SMALL_BLOB_BYTES = 64 * KIB
LOSSES_MAX = 10_000
RECORD_FLAGS = wire.LIVE | wire.HAS_BLOBS | wire.HIDDEN | wire.PENDING
GARBAGE_RANGES = frozenset({LEASE_RANGE, RETIRED_RANGE})  # They reference only deleted objects.

Job = Coroutine[None, None, None]


def content_id(data: bytes) -> bytes:
    """Return the ID of a chunk that is identified by its content."""
    return hashlib.sha256(data).digest()[:16]


class RingCopy:
    """One attempt to copy a snapshot."""

    def __init__(
        self, snapshot: RingSnapshot, packs: Packs, writer: PackWriter, progress: Progress
    ) -> None:
        self._snapshot = snapshot
        self._packs = packs
        self._writer = writer
        self._progress = progress
        self._blobs = Blobs(snapshot.cluster)
        self._reading = asyncio.Semaphore(3)  # Bounds the memory of blobs in transit.
        self._record_count = 0
        self._unreadable: set[tuple[bytes, bytes]] = set()
        self._lost_blobs: set[bytes] = set()
        self._earlier_losses: set[bytes] | None = None  # Those of the previous backup.

    async def run(self, created_us: int, skipped: Container[bytes]) -> Manifest:
        """Copy all ranges whose IDs are not `skipped`. The manifest has no archive yet.

        Raises:
            SnapshotLost: Too many devices have lost the snapshot.
            Corrupt: The cloud has lost the data of more than `LOSSES_MAX` records.
        """
        ranges = [
            self._unchanged(source) or await self._copy_range(source)
            for source in self._snapshot.ranges()
            if source.range_id not in GARBAGE_RANGES and source.range_id not in skipped
        ]
        ranges = [copied for copied in ranges if copied.record_count]
        losses = sorted(self._unreadable), sorted(self._lost_blobs)
        return Manifest(created_us, self._snapshot.placement.epoch.number, [], ranges, *losses)

    def _unchanged(self, source: SnapshotRange) -> Range | None:
        query = "SELECT pages, record_count FROM range WHERE id = ? AND digest = ?"
        row = self._packs.index.execute(query, (source.range_id, source.digest)).fetchone()
        if not (source.digest and row and self._packs.complete([row[0]])):
            return None
        self._record_count += row[1]
        return Range(source.range_id, source.stage, *row)

    async def _copy_range(self, source: SnapshotRange) -> Range:
        range_id, count_before, losses = source.range_id, self._record_count, len(self._unreadable)
        page_ids: dict[bytes, bytes] = {}  # By first key.

        async def jobs() -> AsyncIterator[Job]:
            async for pages in self._scan_pages(range_id):
                self._record_count += sum(map(len, pages.values()))
                self._report()
                page_ids.update((rows[0][0], page_id) for page_id, rows in pages.items())
                complete = self._packs.complete(list(pages))
                changed = [rows for page_id, rows in pages.items() if page_id not in complete]
                for start in range(0, len(changed), BATCH_PAGES):
                    yield self._copy_pages(range_id, changed[start : start + BATCH_PAGES], page_ids)

        await run_concurrently(jobs(), 4)
        page_list = encode(list(page_ids.items()))
        list_id, count = content_id(page_list), self._record_count - count_before
        await self._writer.add({list_id: page_list}, is_metadata=True)
        if len(self._unreadable) == losses:
            self._mark_complete([list_id])
            row = (range_id, source.digest, list_id, count)
            self._packs.index.execute("INSERT OR REPLACE INTO range VALUES (?, ?, ?, ?)", row)
        return Range(range_id, source.stage, list_id, count)

    async def _scan_pages(self, range_id: bytes) -> AsyncIterator[dict[bytes, list[Row]]]:
        page: list[Row] = []
        async for rows in self._snapshot.scan(range_id):
            pages = {}
            for row in rows:
                page.append(row)
                if not xxhash.xxh3_64_intdigest(row[0]) % PAGE_ROWS or len(page) == PAGE_ROWS_MAX:
                    pages[_page_id(page)], page = page, []
            yield pages
        if page:
            yield {_page_id(page): page}

    async def _copy_pages(
        self, range_id: bytes, pages: list[list[Row]], page_ids: dict[bytes, bytes]
    ) -> None:
        rows = list(itertools.chain.from_iterable(pages))
        stored = self._packs.stored([state[-16:] for _, state in rows])
        bodies = await self._snapshot.read(range_id, [(r, r[1][-16:] not in stored) for r in rows])
        records, inline = {}, Block()
        for key, state in rows:
            if (body := bodies.get(key)) is not None:
                records[key] = record = _record(state, body, stored)
                if record.inline is None and record.digest not in stored:
                    inline[record.digest] = body.inline
        await self._writer.add(inline)
        blobs = (blob for record in records.values() for blob in record.blobs())
        await run_concurrently(self._blob_jobs(blobs), 3)
        lost = {key for key, _ in rows if self._is_lost(records.get(key))}
        self._unreadable.update((range_id, key) for key in lost)
        self._check_losses()
        chunks = Block()
        for page in pages:
            data = encode([records[key] for key, _ in page if key in records])
            if lost:  # The page must not replace an intact one of an earlier or later backup.
                page_ids[page[0][0]] = content_id(data)
            chunks[page_ids[page[0][0]]] = data
        await self._writer.add(chunks, is_metadata=True)
        self._mark_complete(() if lost else chunks)

    def _is_lost(self, record: Record | None) -> bool:
        lost = self._lost_blobs
        return record is None or bool(lost and any(each.blob in lost for each in record.blobs()))

    def _check_losses(self) -> None:
        if len(self._unreadable) + len(self._lost_blobs) > LOSSES_MAX:
            raise Corrupt("DataLost", "the cloud has lost too much data: run `ringstack fsck`")

    def _mark_complete(self, ids: Iterable[bytes]) -> None:
        rows = [(chunk_id,) for chunk_id in ids]
        self._packs.index.executemany("INSERT OR IGNORE INTO complete VALUES (?)", rows)

    def _report(self) -> None:
        sent_mib = self._writer.sent_bytes >> 20
        self._progress(f"examined {self._record_count:,} records, sent {sent_mib:,} MiB")

    # -- Blobs ------------------------------------------------------------------------------------

    async def _blob_jobs(self, blobs: Iterator[Extent]) -> AsyncIterator[Job]:
        while extents := {each.blob: each for each in itertools.islice(blobs, QUERY_IDS)}:
            stored = self._packs.stored(list(extents))
            batch, batch_bytes = [], 0
            for extent in (each for each in extents.values() if each.blob not in stored):
                size = extent.blob_size
                batch.append(Extent(extent.blob, extent.policy, size, 0, size))
                if (batch_bytes := batch_bytes + size) >= STRIPE_BYTES // 2:
                    yield self._copy_blobs(batch)
                    batch, batch_bytes = [], 0
            if batch:
                yield self._copy_blobs(batch)

    async def _copy_blobs(self, extents: list[Extent]) -> None:
        async with self._reading:
            small = [ByteRange(e, 0, e.length) for e in extents if e.length <= SMALL_BLOB_BYTES]
            read = await self._blobs.read_from_devices(small, TIMEOUT_S)
            chunks: Block = {
                r.extent.blob: data for r, data in zip(small, read, strict=True) if data
            }

            async def read_singly(extent: Extent) -> None:
                try:
                    chunks[extent.blob] = await self._blobs.read(extent, 0, extent.length)
                except (Unavailable, Corrupt):
                    await self._confirm_loss(extent)
                    self._lost_blobs.add(extent.blob)
                    self._check_losses()

            rest = [extent for extent in extents if extent.blob not in chunks]
            await map_concurrently(rest, read_singly, concurrency=8)
            await self._writer.add(chunks)
        self._report()

    async def _confirm_loss(self, extent: Extent) -> None:
        """Raise Unavailable unless a blob was lost before the snapshot, and is not merely slow."""
        if self._earlier_losses is None:
            repository, losses = self._packs.repository, set[bytes]()
            with contextlib.suppress(Corrupt, NotFound):
                losses.update((await repository.manifest(await repository.select(None))).lost_blobs)
            self._earlier_losses = losses
        if extent.blob not in self._earlier_losses:
            await self._snapshot.require_all_devices()
            blob = extent.blob, extent.policy, extent.blob_size
            if await are_stored(self._snapshot.cluster, [blob]):
                raise SnapshotLost


async def are_stored(cluster: Cluster, blobs: Iterable[tuple[bytes, int, int]]) -> bool:
    """Return True if the devices have enough pieces of each blob, given its ID, policy and size.

    Raises:
        Unavailable: A device does not respond.
    """
    layouts = {blob: layout_of(cluster.policies[policy], size) for blob, policy, size in blobs}
    pieces = [(blob, piece) for blob in layouts for piece in sorted(set(layouts[blob].pieces))]
    present = set[tuple[bytes, int]]()
    for start in range(0, len(pieces), QUERY_IDS):
        head = wire.encode(maintenance_wire.HaveCall(batch := pieces[start : start + QUERY_IDS]))
        for target in cluster.targets:
            reply = await call_for_body(target.link, wire.HAVE, target.device, head)
            present.update(itertools.compress(batch, maintenance_wire.decode_have(reply)))
    counts = Counter(blob for blob, _ in present)
    return all(counts[blob] >= layout.enough for blob, layout in layouts.items())


def _page_id(rows: list[Row]) -> bytes:
    """Return the ID of a page. It omits the ballots, so that it survives splits and restores."""
    return content_id(encode([(key, state[BALLOT_BYTES:]) for key, state in rows]))


def _record(state: bytes, body: Body, stored: Container[bytes]) -> Record:
    _, flags, size, expires_s, digest = STATE.unpack(state)
    inline = None if digest in stored or len(body.inline) > EMBEDDED_BYTES_MAX else body.inline
    flags &= RECORD_FLAGS
    return Record(body.name, flags, size, expires_s, digest, body.summary, body.meta, inline)
