"""The common case of a quorum read, in which the nearest majority agrees.

The record comes from the cache or from the nearest replica. The other replicas of the majority only
confirm its ballot. All reads of one event loop iteration share one message for each device.

A read joins only a batch that has not been sent. Every vote is therefore cast after the read began,
as in any quorum read. After a disagreement, a rejection or a delay, the caller runs a full round.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from core.ballot import ZERO
from core.observability.trace import TRACE
from core.rpc.frame import Frame
from objectd import read_wire, wire
from objectd.split_wire import Record
from store.cluster import Cluster, Replicas, Target
from store.register.propose import QuorumValue
from store.register.record_cache import RecordCache, Sample
from store.register.register_types import Register, StoredRecord, envelope_of, stored_of
from store.round import HEDGE_S, is_slow, mark_slow


class _PendingRead:
    """A read that waits for the votes of the replicas at the positions `voters`."""

    __slots__ = ("ballot", "missing", "record", "result", "sample", "voters")

    def __init__(
        self, record: StoredRecord | None, sample: Sample | None, voters: Sequence[int]
    ) -> None:
        self.record = record
        self.sample = sample
        self.voters = voters
        self.missing = len(voters)
        self.ballot = None if record is None else record.ballot
        self.result: asyncio.Future[StoredRecord | None] = asyncio.Future()


_Batch = list[tuple[wire.Read, _PendingRead]]


class BatchedReads:
    """One process's batches of reads, by device."""

    def __init__(self, cluster: Cluster, cache: RecordCache) -> None:
        self._cluster = cluster
        self._cache = cache
        self._unsent: dict[Target, _Batch] = {}

    def read(self, register: Register) -> asyncio.Future[StoredRecord | None]:
        """Start a read. The result is the current record, or None if a full round is required."""
        range_id, name, stage, _ = register
        replicas = self._cluster.index_replicas(range_id)
        entry = self._cache.unchanged_entry(register)
        # The watched positions refer to the ring in which the record was cached.
        if entry is not None and entry.replicas is replicas:
            pending = _PendingRead(entry.record, None, self._voters(replicas, entry.watched))
            want = wire.WANT_BALLOT
        else:
            sample = self._cache.sample(register, replicas)
            pending = _PendingRead(None, sample, self._voters(replicas, ()))
            want = wire.WANT_ALL
        for position in pending.voters:
            read = wire.Read(range_id, name, stage, want, replicas.config)
            self._enqueue(replicas.targets[position], read, pending)
            want = wire.WANT_BALLOT
        if not pending.voters:
            pending.result.set_result(pending.record)
        return pending.result

    def _voters(self, replicas: Replicas, watched: Sequence[int]) -> list[int]:
        """Return the positions that complete a majority together with `watched`, nearest first.

        The choice is fixed for each range, so that reads share messages. Each node's first remote
        voter is the replica after its own, which spreads the load over the nodes.
        """
        targets, majority, _ = replicas
        now_s, is_local = asyncio.get_running_loop().time(), self._cache.is_local
        local = [position for position, target in enumerate(targets) if is_local(target.link)]
        first = local[0] if local else self._cluster.clock.proposer
        ranked = [
            (
                not target.link.up,
                is_slow(target, now_s),
                position not in local,
                (position - first) % len(targets),
                position,
            )
            for position, target in enumerate(targets)
            if position not in watched
        ]
        ranked.sort(reverse=True)
        chosen = list(watched)
        while not majority.is_met_by(chosen):
            chosen.append(ranked.pop()[-1])
        return chosen[len(watched) :]

    def _enqueue(self, target: Target, read: wire.Read, pending: _PendingRead) -> None:
        if not self._unsent:
            asyncio.get_running_loop().call_soon(self._flush)
        self._unsent.setdefault(target, []).append((read, pending))

    def _flush(self) -> None:
        TRACE.set(None)  # This callback has a copy of the first reader's context.
        unsent, self._unsent = self._unsent, {}
        for target, batch in unsent.items():
            for start in range(0, len(batch), read_wire.READS_MAX):
                self._send(target, batch[start : start + read_wire.READS_MAX])

    def _send(self, target: Target, batch: _Batch) -> None:
        loop = asyncio.get_running_loop()

        def on_reply(frame: Frame) -> None:
            if frame.status == wire.OK:
                votes = read_wire.decode_votes(frame.body)
                for (_, pending), vote in zip(batch, votes, strict=True):
                    self._count(pending, vote)
            else:  # A node of an older release does not know the call, and replies BAD.
                give_up(is_failing=frame.status != wire.BAD)
            timer.cancel()

        def on_timeout() -> None:
            target.link.abandon(number)
            give_up(is_failing=True)

        def give_up(*, is_failing: bool) -> None:
            if is_failing:
                mark_slow(target, loop.time())
            for _, pending in batch:
                self._count(pending, None)

        timer = loop.call_later(HEDGE_S, on_timeout)
        head = wire.encode([read for read, _ in batch])
        number = target.link.call(
            wire.READ_BATCH, target.device, head, b"", on_reply, immediate=True
        )

    def _count(self, pending: _PendingRead, vote: read_wire.Vote) -> None:
        """Add one vote, and finish the read if the vote is the last one or differs."""
        if pending.result.done():
            return
        if isinstance(vote, Record):
            self._cluster.observe_generation(vote.state.generation)
            pending.record = _verified(vote)
            vote = None if pending.record is None else pending.record.ballot
        if vote is None or pending.ballot not in {None, vote}:
            pending.result.set_result(None)
            return
        pending.ballot = vote
        pending.missing -= 1
        if pending.missing:
            return
        assert pending.record is not None
        if pending.sample is None:
            self._cache.hits += 1
        else:
            self._cache.put(pending.sample, pending.voters, pending.record, written=False)
        pending.result.set_result(pending.record)


def _verified(record: Record) -> StoredRecord | None:
    """Decode a replica's record, or return None if it does not match its digest."""
    if record.state.ballot != ZERO and wire.digest_of(record.body) != record.state.digest:
        return None
    value = QuorumValue(record.state, record.body, confirmed=False, complete=True)
    return stored_of(value, envelope_of(value))
