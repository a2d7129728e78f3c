"""Copying of a parent range's records to the children of a split or merge.

Each pass compares the parent's ballots with those that were last copied, and copies the difference.
A pass at the parent's stage runs while clients write. A pass at the next stage fences each replica
before reading it, so it acts as the prepare phase of Paxos for all names: the highest ballot of a
name on a majority includes every acknowledged write.

Only this copier writes to the children, so it needs no prepare there. It assigns new ballots,
because a ballot starts with the ring epoch of its own range. Lineages are copied unchanged.
"""

from __future__ import annotations

import asyncio
import bisect
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import TypeVar

import msgspec

from core.ballot import ZERO, clock_of, stage_of
from core.errors import Full, Moved, Unavailable
from core.rpc.frame import Frame
from objectd import split_wire, wire
from objectd.split_wire import Record
from store import envelope, names
from store.cluster import Cluster, Replicas
from store.concurrent import map_concurrently
from store.majority import Majority
from store.register import propose
from store.register.ranges import raise_if_stale
from store.round import Round, preferred_replicas
from store.split.load import fetch_loads

SCAN_NAMES = 2000  # The device serves no other request while it scans a page.
COPY_NAMES = 500
BATCHES_IN_FLIGHT = 4  # On a busy proxy, the copy must still outpace the clients' writes.
ROUND_TIMEOUT_S = 5.0
HEDGE_S = 0.5
TRIES = 5
RETRY_S = 0.05
UNCONFIRMED = b""  # In place of a ballot: a child may hold any version of the name.

T = TypeVar("T")


class RangeCopy:
    """The state of the copy of one range of the container `location` (account and name).

    The copier keeps each name and ballot in memory, about 200 bytes per row. `floor` is the highest
    tombstone floor that a replica of the parent has reported. `keep_alive`, if set, is awaited
    between batches.

    Tombstones from before the stage `purges_below` are not copied. They raise `floor` instead, as
    if the parent had reclaimed them.
    """

    def __init__(
        self, cluster: Cluster, location: tuple[str, str], parent: bytes, purges_below: int = 0
    ) -> None:
        self._purges_below = purges_below
        self._cluster = cluster
        self._location = location
        self._parent = parent
        self._copied: dict[bytes, bytes] = {}  # The parent's ballot of each copied name.
        self.floor = b""
        self.keep_alive: Callable[[], Awaitable[None]] | None = None

    async def survey(self, stage: int) -> tuple[list[bytes], int]:
        """Return the sorted names that are not tombstones, and the size of all records in bytes.

        The errors are those of `run_pass`.
        """
        scanned = await self._scan(stage)
        live = sorted(name for name, row in scanned.items() if not row.flags & wire.TOMBSTONE)
        return live, sum(row.body_bytes for row in scanned.values())

    async def run_pass(self, stage: int, children: Children) -> int:
        """Copy every name that has changed since the last pass, and return their number.

        Raises:
            Stale: The parent or a child is fenced at a later stage.
            Full: The devices of a child have no free space.
            Unavailable: No majority of a range responds.
        """
        changed = _changed_names(self._without_purged(await self._scan(stage)), self._copied)

        async def copy(batch: list[bytes]) -> None:
            while batch:
                del batch[: await self._retry(lambda: self._copy_batch(stage, children, batch))]

        starts = range(0, len(changed), COPY_NAMES)
        batches = [changed[start : start + COPY_NAMES] for start in starts]
        await map_concurrently(batches, copy, concurrency=BATCHES_IN_FLIGHT)
        return len(changed)

    def _without_purged(
        self, scanned: dict[bytes, split_wire.ScannedName]
    ) -> dict[bytes, split_wire.ScannedName]:
        purged = [
            name
            for name, row in scanned.items()
            if _may_purge(row, self._purges_below) and name not in self._copied
        ]
        self._raise_floor(scanned.pop(name).ballot for name in purged)
        return scanned

    def _raise_floor(self, ballots: Iterable[bytes]) -> None:
        self.floor = max((self.floor, *ballots), key=envelope.request_order)

    async def _retry(self, action: Callable[[], Awaitable[T]]) -> T:
        if self.keep_alive is not None:
            await self.keep_alive()
        for _ in range(TRIES):
            try:
                return await action()
            except Moved as moved:
                await self._cluster.wait_for_epoch(moved.epoch)
            except _NoMajority:
                await asyncio.sleep(RETRY_S * (0.5 + self._cluster.env.random()))
        raise Unavailable("NoMajority", "no majority of the index replicas accepts the copy")

    # -- Reading the parent -----------------------------------------------------------------------

    async def _scan(self, stage: int) -> dict[bytes, split_wire.ScannedName]:
        """Return the row with the highest ballot on a majority, for every name."""
        highest: dict[bytes, split_wire.ScannedName] = {}
        after: bytes | None = b""
        while after is not None:

            def call(config: int, after: bytes = after) -> msgspec.Struct:
                return split_wire.ScanCall(self._parent, stage, config, after, SCAN_NAMES)

            frames = await self._retry(lambda: self._read_parent(wire.SCAN, call))
            pages = [split_wire.decode_scan(frame.body) for frame in frames]
            after = min((page.names[-1].cursor for page in pages if page.truncated), default=None)
            for page in pages:
                for row in page.names:
                    if after is not None and row.cursor > after:
                        break
                    name = row.long_name or row.cursor
                    if name not in highest or row.ballot > highest[name].ballot:
                        highest[name] = row
        return highest

    async def _read_parent(
        self, operation: int, call: Callable[[int], msgspec.Struct]
    ) -> list[Frame]:
        """Return the responses of a majority to `call(config)`."""
        replicas = self._cluster.index_replicas(self._parent)
        targets, majority = replicas.targets, _source_quorum(replicas)
        head = wire.encode(call(replicas.config))
        replies = await Round(targets, operation, lambda _: head, enough=majority.granted).run(
            first=preferred_replicas(targets, majority, 0),
            hedge_s=HEDGE_S,
            timeout_s=ROUND_TIMEOUT_S,
        )
        raise_if_stale(replies)
        if not majority.granted(replies):
            raise _NoMajority
        # A replica that was restored from an older copy may hold records that were deleted since.
        if len(majority.sets) == 1 and propose.rolled_back_replicas(replies)[0]:
            raise _NoMajority
        frames = [frame for frame in replies.values() if frame.status == wire.OK]
        self._raise_floor(wire.decode_replica_state(frame.head).floor for frame in frames)
        return frames

    # -- Writing the children ---------------------------------------------------------------------

    async def _copy_batch(self, stage: int, children: Children, batch: list[bytes]) -> int:
        """Copy as many of the first names as one response holds, and return their number."""

        def call(config: int) -> msgspec.Struct:
            generation = self._cluster.generation
            return split_wire.ReadManyCall(self._parent, stage, config, generation, batch)

        frames = await self._read_parent(wire.READ_MANY, call)
        responses = [split_wire.decode_records(frame.body) for frame in frames]
        by_child: dict[bytes, dict[bytes, Record]] = defaultdict(dict)
        for name, *copies in zip(batch, *responses, strict=False):
            by_child[children.range_of(name)][name] = max(copies, key=_recency)
        for child, records in by_child.items():
            self._copied.update(dict.fromkeys(records, UNCONFIRMED))
            await self._write_child(child, children.stage, records)
            self._copied.update((name, record.state.ballot) for name, record in records.items())
        return min(map(len, responses))

    async def _write_child(self, child: bytes, stage: int, records: dict[bytes, Record]) -> None:
        targets, majority, config = self._cluster.index_replicas(child)
        ballot = self._cluster.clock.ballot(stage, config)
        copies = {name: _for_child(record, self._location) for name, record in records.items()}
        heads = [_accept_head(child, name, ballot, copy.state) for name, copy in copies.items()]
        bodies = [copy.body for copy in copies.values()]
        head = wire.encode(wire.AcceptAll(heads, [len(body) for body in bodies]))
        replies = await Round(
            targets, wire.ACCEPT_ALL, lambda _: head, body=b"".join(bodies), enough=majority.granted
        ).run(timeout_s=ROUND_TIMEOUT_S, refused_wait_s=HEDGE_S)
        if majority.granted(replies):
            return
        raise_if_stale(replies)
        blocked = propose.summarize_failure(replies, len(targets))
        if blocked.full:
            raise Full("InsufficientStorage", "the devices of a new shard are full")
        if blocked.above != ZERO:
            # The cause is a higher ballot, or a sweep that began after the records were read.
            self._cluster.clock.observe(clock_of(blocked.above))
            await fetch_loads(self._cluster, child, targets)
        raise _NoMajority


class Children:
    """The ranges that replace the parents from `stage` on. `bounds` separates their names."""

    def __init__(self, range_ids: Sequence[bytes], bounds: Sequence[bytes], stage: int) -> None:
        self._range_ids = range_ids
        self._bounds = bounds
        self.stage = stage

    def range_of(self, name: bytes) -> bytes:
        """Return the ID of the child that covers a name."""
        return self._range_ids[bisect.bisect_right(self._bounds, name)]


class _NoMajority(Exception):
    """A round failed in a way that another attempt may overcome."""


def _source_quorum(replicas: Replicas) -> Majority:
    return replicas.majority


def _may_purge(row: split_wire.ScannedName, purges_below: int) -> bool:
    return bool(row.flags & wire.TOMBSTONE) and stage_of(row.ballot) < purges_below


def _recency(record: Record) -> tuple[bytes, int]:
    return record.state.ballot, record.state.generation


def _changed_names(
    scanned: dict[bytes, split_wire.ScannedName], copied: dict[bytes, bytes]
) -> list[bytes]:
    """Return the names whose copy is missing or outdated, in order.

    A copied name vanishes if its tombstone was reclaimed, or if only a minority had accepted it.
    """
    changed = [name for name, row in scanned.items() if copied.get(name) != row.ballot]
    vanished = [name for name, ballot in copied.items() if ballot != ZERO and name not in scanned]
    return sorted(changed + vanished)


def _for_child(record: Record, location: tuple[str, str]) -> Record:
    """Return the record to store in the child, which is usually the parent's own."""
    state, body = record.state, record.body
    if state.ballot == ZERO:
        body = envelope.encode_envelope(envelope.EMPTY)
        digest = wire.digest_of(body)
        state = wire.ReplicaState(flags=wire.TOMBSTONE, digest=digest, meta_bytes=len(body))
        return Record(state, body)
    if not state.expires_s or wire.digest_of(body) != state.digest:
        return record  # The child's devices reject a body that does not match its digest.
    # The expirer finds the right shard through the container's name, which old records lack.
    start, end = state.summary_bytes, state.summary_bytes + state.meta_bytes
    stored = envelope.decode_envelope(body[start:end])
    located = msgspec.structs.replace(names.decode_object(stored.record), expires_in=location)
    raw = msgspec.Raw(names.encode_object(located))
    meta = envelope.encode_envelope(msgspec.structs.replace(stored, record=raw))
    body = body[:start] + meta + body[end:]
    digest = wire.digest_of(body)
    return Record(msgspec.structs.replace(state, digest=digest, meta_bytes=len(meta)), body)


def _accept_head(child: bytes, name: bytes, ballot: bytes, state: wire.ReplicaState) -> bytes:
    return wire.encode(
        wire.Accept(
            child,
            name,
            ballot,
            state.flags,
            state.size,
            state.expires_s,
            state.digest,
            state.summary_bytes,
            state.meta_bytes,
            basis=_basis_of(state),
        )
    )


def _basis_of(state: wire.ReplicaState) -> int:
    # To the orphan sweep, a copy inherits its references like a record from its predecessor.
    return state.generation
