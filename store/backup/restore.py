"""Loading of a backup into an empty ring that no service uses yet.

Blobs keep their IDs, and records keep their bytes, so the first backup of the restored cloud is
incremental. Both steps are idempotent, and the local index records their progress.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from functools import partial

from core import checksum
from core.ballot import clock_of
from core.errors import Corrupt, Full, Unavailable
from core.limits import MIB
from core.rpc.frame import Frame
from objectd import wire
from store.backup.create import SMALL_BLOB_BYTES, Job, are_stored
from store.backup.format import Range, Record
from store.backup.needed import NeededChunks
from store.backup.packs import Pack, Progress
from store.backup.reader import BackupReader, OnDamage, printable
from store.blob.blobs import NO_OWNER, Blobs
from store.cluster import Cluster, Target
from store.concurrent import map_concurrently, run_concurrently
from store.layout import layout_of
from store.repair.peers import call_for_body

BATCH_RECORDS = 500
SAMPLES = 2000
CALL_TIMEOUT_S = 120.0
ROW_BYTES = 512  # The space for the log header and the index row of a record or a piece.
RESERVE_BYTES = 128 * MIB  # The space on each file system that devices do not use for data.
INLINE_QUERY = (
    "SELECT total(chunk.size) FROM needed JOIN chunk USING (id, pack) WHERE policy IS NULL"
)
BLOBS_QUERY = """
    SELECT policy, needed.size, count(*) FROM needed JOIN pack ON number = pack
    WHERE policy IS NOT NULL AND name NOT IN (SELECT id FROM restored) GROUP BY 1, 2
"""

Call = tuple[Target, bytes, bytes]  # A device, and the head and body of a request.


class RingRestore:
    """One attempt to load a backup. `on_damage` receives each name that lacks some of its data."""

    def __init__(
        self, reader: BackupReader, cluster: Cluster, progress: Progress, on_damage: OnDamage
    ) -> None:
        self._reader = reader
        self._index = reader.packs.index
        self._cluster = cluster
        self._blobs = Blobs(cluster)
        self._progress = progress
        self._on_damage = on_damage
        self._needed = NeededChunks(reader.packs, progress)
        self._record_count = 0

    async def plan(self) -> None:
        """Find the chunks to load, and check that they fit.

        Raises:
            Full: The devices have too little space.
            Unavailable: A device or the repository does not respond.
        """
        self._index.execute("CREATE TABLE IF NOT EXISTS restored (id PRIMARY KEY) WITHOUT ROWID")
        await self._needed.add(self._reader.manifest)
        self._needed.locate()
        query = "SELECT id, policy, size FROM needed WHERE pack = ? AND policy IS NOT NULL"
        # A device may have been replaced, or a repaired page may need more of a pack.
        for number, pack in enumerate(self._reader.packs.select("name IN restored")):
            self._progress(f"checked {number:,} packs that are already restored")
            if not await are_stored(self._cluster, self._index.execute(query, (pack.number,))):
                self._index.execute("DELETE FROM restored WHERE id = ?", (pack.name,))
        await self._check_space()

    async def load(self) -> None:
        """Write all blobs, and then all records. Call `plan` first, which has the same errors."""
        await run_concurrently(self._pack_jobs(), 2)
        await run_concurrently(self._record_jobs(), 4)

    def _bytes_by_device(self) -> dict[int, float]:
        """Estimate the data of each device from the placement of random IDs."""
        cluster, needed = self._cluster, defaultdict[int, float](float)
        (record_bytes,) = self._index.execute(INLINE_QUERY).fetchone()
        record_bytes += ROW_BYTES * self._needed.record_count
        piece_bytes = defaultdict[tuple[int, int], float](float)  # By policy and number of pieces.
        for policy, size, count in self._index.execute(BLOBS_QUERY):
            layout = layout_of(cluster.policies[policy], size)
            piece_bytes[policy, len(layout.pieces)] += count * (size / layout.enough + ROW_BYTES)
        for sample in (cluster.env.random_bytes(16) for _ in range(SAMPLES)):
            for target in cluster.index_replicas(sample).targets:
                needed[target.device] += record_bytes / SAMPLES
            for (policy, width), total in piece_bytes.items():
                for target in cluster.blob_targets(sample, cluster.policies[policy])[:width]:
                    needed[target.device] += total / SAMPLES
        return needed

    async def _check_space(self) -> None:
        by_device, by_disk = self._bytes_by_device(), defaultdict[object, float](float)
        nodes = {device.id: device.node for device in self._cluster.epoch.devices}
        for target in self._cluster.placement.processes:
            for status in wire.decode_status(await call_for_body(target.link, wire.STATUS, 0, b"")):
                disk = nodes.get(status.device), status.file_system or status.device
                by_disk[disk] += by_device[status.device]
                if by_disk[disk] > (free := max(0, status.free_bytes - RESERVE_BYTES)):
                    raise Full(
                        "InsufficientStorage",
                        f"the backup needs {sum(by_device.values()) / MIB:,.0f} MiB with its "
                        f"replicas. The disk of device {status.device} would get at least "
                        f"{by_disk[disk] / MIB:,.0f} MiB, but has {free // MIB:,} MiB free: add "
                        "devices or nodes",
                    )

    # -- Blobs ------------------------------------------------------------------------------------

    async def _pack_jobs(self) -> AsyncIterator[Job]:
        packs = self._reader.packs.select(
            "number IN (SELECT pack FROM needed WHERE policy IS NOT NULL) "
            "AND name NOT IN (SELECT id FROM restored)"
        )
        for number, pack in enumerate(packs):
            self._progress(f"restored {number:,} of {len(packs):,} packs")
            yield self._restore_pack(pack)

    async def _restore_pack(self, pack: Pack) -> None:
        calls: list[Call] = []
        large = []
        for blob, policy_id, data in await self._needed.read(pack):
            if policy_id is None:
                continue
            layout = layout_of(policy := self._cluster.policies[policy_id], len(data))
            if layout.coded or len(data) > SMALL_BLOB_BYTES:
                large.append(partial(self._blobs.write, policy, NO_OWNER, data, blob))
                continue
            # The tasks and timers of a client's write would cost more than the write itself.
            sums = checksum.block_sums(data)
            head = wire.encode(
                wire.PutBlob(blob, layout.pieces[0], NO_OWNER, len(data), sums, policy_id)
            )
            targets = self._cluster.blob_targets(blob, policy)[: len(layout.pieces)]
            calls += [(target, head, data) for target in targets]
        for start in range(0, len(calls), BATCH_RECORDS):
            _check(await _call_all(wire.PUT_BLOB, calls[start : start + BATCH_RECORDS]))
        await map_concurrently(large, lambda write: write(), concurrency=len(large) // 8 + 1)
        self._index.execute("INSERT INTO restored VALUES (?)", (pack.name,))
        self._index.commit()

    # -- Records ----------------------------------------------------------------------------------

    async def _record_jobs(self) -> AsyncIterator[Job]:
        has_losses = self._needed.has_losses()
        for stored in self._reader.manifest.ranges:
            batch: list[tuple[Record, bytes]] = []
            batch_bytes = 0
            async for record in self._reader.records(stored.range_id, on_damage=self._on_damage):
                try:
                    body = record.summary + record.meta + await self._reader.inline(record)
                except Corrupt:
                    self._on_damage(stored.range_id, printable(record.name))
                    continue
                # The record is still restored, because its other blobs and versions are intact.
                if has_losses and self._needed.is_lost(each.blob for each in record.blobs()):
                    self._on_damage(stored.range_id, printable(record.name))
                batch.append((record, body))
                if (batch_bytes := batch_bytes + len(body)) > MIB or len(batch) == BATCH_RECORDS:
                    yield self._write_records(stored, batch)
                    batch, batch_bytes = [], 0
            if batch:
                yield self._write_records(stored, batch)

    async def _write_records(self, stored: Range, batch: list[tuple[Record, bytes]]) -> None:
        cluster, lengths = self._cluster, [len(body) for _, body in batch]
        body = b"".join(body for _, body in batch)
        for _ in range(3):
            targets, _, config = cluster.index_replicas(stored.range_id)
            ballot = cluster.clock.ballot(stored.stage, config)
            heads = [_accept_head(stored.range_id, ballot, record) for record, _ in batch]
            head = wire.encode(wire.AcceptAll(heads, lengths))
            replies = await _call_all(wire.ACCEPT_ALL, [(each, head, body) for each in targets])
            refusals = [frame for frame in replies if frame.status == wire.REFUSED]
            for frame in refusals:  # An earlier attempt ran with a clock that was further ahead.
                cluster.clock.observe(clock_of(wire.decode_rejection(frame.head).ballot))
            if not refusals:
                break
        _check(replies)
        self._record_count += len(batch)
        self._progress(f"restored {self._record_count:,} of {self._needed.record_count:,} records")


def _accept_head(range_id: bytes, ballot: bytes, record: Record) -> bytes:
    """Encode an accept. With its basis of 0, a device rejects it if a sweep has deleted blobs."""
    fields = record.flags, record.size, record.expires_s, record.digest
    lengths = len(record.summary), len(record.meta)
    return wire.encode(wire.Accept(range_id, record.name, ballot, *fields, *lengths))


async def _call_all(operation: int, calls: Sequence[Call]) -> list[Frame]:
    replies: list[Frame] = []
    done = asyncio.Event()

    def on_reply(frame: Frame) -> None:
        replies.append(frame)
        if len(replies) == len(calls):
            done.set()

    try:
        async with asyncio.timeout(CALL_TIMEOUT_S):
            for target, head, body in calls:
                if target.bulk.congested:
                    await target.bulk.writable()
                target.bulk.call(operation, target.device, head, body, on_reply)
            await done.wait()
    except TimeoutError:
        raise Unavailable("NoAnswer", "a device does not respond: see `ringstack doctor`") from None
    return replies


def _check(replies: Sequence[Frame]) -> None:
    if wire.FULL in (statuses := {frame.status for frame in replies}):
        text = "a device is full: add devices or nodes, and run `ringstack ring apply`"
        raise Full("InsufficientStorage", text)
    if statuses != {wire.OK}:
        raise Unavailable("NotStored", "a device did not store the data: see `ringstack doctor`")
