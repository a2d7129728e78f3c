"""Quorum reads of single registers, using the logic in `store.register.propose`."""

from __future__ import annotations

import asyncio
import weakref
from abc import ABC, abstractmethod
from contextvars import ContextVar

from core import limits
from core.ballot import ZERO
from core.errors import Moved, Stale, Unavailable
from core.observability.trace import Span
from objectd import wire
from store.cluster import Cluster, Replicas
from store.register import propose
from store.register.batched_read import BatchedReads
from store.register.mutation_attempt import NO_MAJORITY_S, ROUND_TIMEOUT_S
from store.register.propose import Blocked, Fenced, QuorumValue
from store.register.record_cache import RecordCache, Sample
from store.register.register_types import Register, StoredRecord, envelope_of, stored_of
from store.round import HEDGE_S, Round, preferred_replicas

RETRY_S = (0.002, 0.005, 0.01, 0.02, 0.04)
# See `RegisterReader.hand_over`. The value names its task, because child tasks inherit it.
_HANDED_OVER: ContextVar[tuple[weakref.ref[object], Register, StoredRecord | None] | None] = (
    ContextVar("handed_over", default=None)
)


class RegisterReader(ABC):
    """The read path of `Registers`, and the retry helpers that mutations share."""

    def __init__(self, cluster: Cluster, cache: RecordCache | None) -> None:
        self._cluster = cluster
        self.cache = cache
        self.batches = None if cache is None else BatchedReads(cluster, cache)
        self._write_backs: dict[Register, asyncio.Event] = {}  # Each is set when its round ends.
        self._rotation = 0

    @abstractmethod
    async def _write_back(self, register: Register, *, inline: bool) -> StoredRecord:
        """Return the current record after storing it on a majority."""

    async def read(self, register: Register, *, inline: bool = True) -> StoredRecord:
        """Return the current record, confirmed by a majority.

        Raises:
            Stale: The range was fenced at a later stage.
            Unavailable: No majority responds.
        """
        earlier = _HANDED_OVER.get()
        if (
            earlier is not None
            and earlier[1] == register
            and earlier[0]() is asyncio.current_task()
        ):
            _HANDED_OVER.set(None)
            stored = earlier[2]
        else:
            stored = None if self.cache is None else self.cache.get(register)
            if stored is None and self.batches is not None and inline:
                async with Span("read register", "the nearest replicas"):
                    stored = await self.batches.read(register)
        return stored or await self._read_fully(register, inline=inline)

    @staticmethod
    def hand_over(register: Register, result: StoredRecord | None) -> None:
        """Let this task's next `read` of the register reuse the result of a batched read.

        The task must serve one read-only request, during which the batched read began.
        """
        _HANDED_OVER.set((weakref.ref(asyncio.current_task()), register, result))

    async def _read_fully(self, register: Register, *, inline: bool) -> StoredRecord:
        loop = asyncio.get_running_loop()
        start = loop.time()
        tries = 0
        while True:
            replicas = self._cluster.index_replicas(register.range_id)
            sample = self._sample(register, replicas) if inline else None
            try:
                value = await self._read_round(register, replicas, inline=inline)
            except Moved as moved:
                value = await self._wait_for_ring(moved)
            if isinstance(value, QuorumValue):
                if value.confirmed and value.complete:
                    stored = stored_of(value, envelope_of(value))
                    if self.cache is not None and sample is not None:
                        self.cache.put(sample, value.holders, stored, written=False)
                    return stored
                running = self._write_backs.get(register)
                if running is None or loop.time() - start > ROUND_TIMEOUT_S:
                    return await self._settle(register, inline=inline)
                await running.wait()
                continue
            waited = loop.time() - start
            give_up = value.lost and (
                waited > NO_MAJORITY_S or self._majority_unreachable(register)
            )
            if give_up or waited > limits.READ_DEADLINE_S:
                raise Unavailable("NoMajority", "no majority of the index replicas is responding")
            await self._back_off(tries)
            tries += 1

    async def _settle(self, register: Register, *, inline: bool) -> StoredRecord:
        """Write a record back. In a process that serves clients, other readers wait and read again.

        Write-backs of one register run one at a time. Hundreds of requests read the record of a
        busy bucket, and a write-back for each of them would outlast their deadline.
        """
        finished = asyncio.Event()
        if self.cache is not None:
            self._write_backs[register] = finished
        try:
            return await self._write_back(register, inline=inline)
        finally:
            self._write_backs.pop(register, None)
            finished.set()

    def _sample(self, register: Register, replicas: Replicas) -> Sample | None:
        """Sample the change counters, which must happen before the round's first message."""
        return None if self.cache is None else self.cache.sample(register, replicas)

    def _majority_unreachable(self, register: Register) -> bool:
        """Return True if no majority has been reachable for at least NO_MAJORITY_S."""
        targets, majority, _ = self._cluster.index_replicas(register.range_id)
        since_s = asyncio.get_running_loop().time() - NO_MAJORITY_S
        down_since = [target.link.down_since_s for target in targets]
        return not majority.is_met_by(
            [n for n, s in enumerate(down_since) if s is None or s > since_s]
        )

    async def _wait_for_ring(self, moved: Moved) -> Blocked:
        """Wait for the ring in which the range moved, so that the round can be retried."""
        await self._cluster.wait_for_epoch(moved.epoch)
        return Blocked(ZERO, 0, full=False)

    async def _read_round(
        self, register: Register, replicas: Replicas, *, inline: bool
    ) -> QuorumValue | Blocked:
        range_id, name, stage, _ = register
        targets, majority, config = replicas
        self._rotation += 1
        first = preferred_replicas(targets, majority, self._rotation)
        wants = dict.fromkeys(range(len(targets)), wire.WANT_ALL if inline else wire.WANT_META)
        for position in first[1:]:
            wants[position] = wire.WANT_BALLOT
        heads = {
            want: wire.encode(wire.Read(range_id, name, stage, want, config))
            for want in set(wants.values())
        }
        evaluator = propose.ReadEvaluator(majority, wants)
        replies = await Round(
            targets,
            wire.READ,
            lambda position: heads[wants[position]],
            enough=evaluator.is_decided,
            usable=majority.granted,
        ).run(
            first=first,
            hedge_s=HEDGE_S,
            timeout_s=ROUND_TIMEOUT_S,
            refused_wait_s=HEDGE_S,
        )
        result = evaluator.evaluate(replies)
        if isinstance(result, Fenced):
            raise Stale(result.stage)
        if isinstance(result, QuorumValue):
            self._cluster.observe_generation(result.generation)
        return result

    async def _back_off(self, tries: int) -> None:
        delay_s = RETRY_S[min(tries, len(RETRY_S) - 1)]
        await asyncio.sleep(delay_s * (0.5 + self._cluster.env.random()))
