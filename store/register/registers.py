"""Mutations of single registers, using the logic in `store.register.propose`.

Every mutation is a CASPaxos prepare and accept with a new ballot, retried until its deadline. New
names of a series share one prepare (`store.register.range_prepare`).

After an accept has been sent, a retry first looks for its request ID in the lineage. It raises
UnknownOutcome rather than guess. This process queues its mutations of one register, so that they do
not outbid each other.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec

from core import limits
from core.ballot import ZERO, clock_of, stage_of
from core.errors import Moved, Refused, Stale, Unavailable, UnknownOutcome
from objectd import maintenance_wire, wire
from store import envelope as envelopes
from store.cluster import Cluster, Replicas
from store.envelope import Envelope
from store.keyed_lock import KeyedLock
from store.register import propose
from store.register.mutation_attempt import (
    ROUND_TIMEOUT_S,
    Attempt,
    call_decide,
    container_changed,
    raise_unless_retryable,
)
from store.register.propose import Blocked, Fenced, QuorumValue
from store.register.range_prepare import SERIES_RETRY_S, SERIES_S, Series, prefix_end
from store.register.record_cache import RecordCache
from store.register.register_read import RegisterReader
from store.register.register_types import (
    ABSENT,
    Decide,
    MutationResult,
    NewRecord,
    Register,
    StoredRecord,
    accept_head,
    body_of,
    check_size,
    envelope_of,
    stored_of,
    unchanged_record,
    with_changes_of,
    written_record,
)
from store.round import HEDGE_S, Replies, Round, preferred_replicas

# Other replicas may still store the record, which saves a round.
ACCEPT_REFUSED_WAIT_S = 0.25


class PendingAccept(NamedTuple):
    """An in-flight accept for the next name of a series."""

    register: Register
    decide: Decide
    ballot: bytes
    new: NewRecord
    round: Round


class Registers(RegisterReader):
    """The register proposer of one process. Its base class implements reads."""

    def __init__(self, cluster: Cluster, cache: RecordCache | None = None) -> None:
        super().__init__(cluster, cache)
        self._locks = KeyedLock()
        self._series: dict[bytes, Series] = {}  # By range ID.

    async def _write_back(self, register: Register, *, inline: bool) -> StoredRecord:
        return (await self.mutate(register, _keep_current, needs_inline=inline)).before

    # -- Mutating ---------------------------------------------------------------------------------

    async def mutate(
        self,
        register: Register,
        decide: Decide,
        *,
        needs_inline: bool = False,
        series: bytes = b"",
        request_id: bytes = b"",
        attempt: Attempt | None = None,
    ) -> MutationResult:
        """Atomically replace the record with `decide(current)`.

        None keeps the record. `decide` may be called several times. If it raises Refused, nothing
        changes, and the error propagates once the record it was based on is confirmed.

        - With `needs_inline`, `decide` also receives the inline bytes.
        - `series` is the prefix of names that the caller adds in order, of which this is the next.
        - `request_id`, from `new_request`, makes the mutation take effect at most once across all
          callers. If it already did, `decide` is not called and `new` is None.
        - `attempt` replaces `request_id` for a caller that resumes the mutation after Stale.

        Raises:
            Stale: The range was fenced at a later stage.
            Full: The devices have no free space.
            UnknownOutcome: The change may have taken effect, or `request_id` is too old to check
                (Forgotten).
            Unavailable: No majority responds.
        """
        attempt = attempt or Attempt(wire.WANT_META, request_id)
        if needs_inline:
            attempt.want = wire.WANT_ALL
        if series and not attempt.sent:
            await self._prepare_next(register, series)
            sent = self.send_next(register, decide, series)
            if sent is not None:
                return await self.wait_stored(sent)
        if attempt.request_id:
            # Ensures that any floor that later hides this change is above its request ID.
            self._cluster.clock.observe(clock_of(attempt.request_id))
            if stage_of(attempt.request_id) > register.stage:
                raise Stale(stage_of(attempt.request_id))
        return await self._serialized(register, decide, attempt)

    async def new_request(self, register: Register) -> bytes:
        """Return an idempotency ID for one change, higher than the current ballot."""
        stored = await self.read(register, inline=False)
        self._cluster.clock.observe(clock_of(stored.ballot))
        config = self._cluster.index_replicas(register.range_id).config
        return self._cluster.clock.ballot(register.stage, config)

    async def _serialized(
        self, register: Register, decide: Decide, attempt: Attempt
    ) -> MutationResult:
        """Run a mutation after this process's earlier mutations of the same register."""
        key = (register.range_id, register.name)
        try:
            async with self._locks.hold(key, limits.MUTATION_DEADLINE_S):
                return await self._mutate(register, decide, attempt)
        except TimeoutError:
            raise Unavailable("Contended", "too many concurrent writes to this name") from None

    def send_next(
        self,
        register: Register,
        decide: Decide,
        prefix: bytes,
        stored: Callable[[], None] | None = None,
    ) -> PendingAccept | None:
        """Immediately send the accept for the next name of a series.

        Return None if nothing was sent, in which case the caller must use `mutate`. Otherwise the
        caller awaits the outcome with `wait_stored`. `stored` is called as soon as the record is
        stored, before `wait_stored` returns.
        """
        range_id, name, stage, _ = register
        replicas = self._cluster.index_replicas(range_id)
        series = self._series.get(range_id)
        now_s = asyncio.get_running_loop().time()
        if series is None or not series.is_valid(
            prefix, stage=stage, config=replicas.config, now_s=now_s
        ):
            return None
        if series.prepared is None or not series.claim(name):
            return None
        ballot, value = series.ballot, series.prepared
        new, _ = call_decide(decide, ABSENT)
        # The prepare's result is old, so it cannot justify a response.
        if new is None or _is_late(new, value):
            return None
        body = body_of(envelope_of(value), ballot, new)
        check_size(new, body)
        head = accept_head(register, value.generation, ballot, new=new, body=body, alone=True)
        accept_round = self._begin_accept(
            replicas, wire.ACCEPT, head, body, alone=True, stored=stored
        )
        self._cluster.env.yield_cpu()
        return PendingAccept(register, decide, ballot, new, accept_round)

    async def wait_stored(self, sent: PendingAccept) -> MutationResult:
        """Wait for a write that `send_next` started, and retry it as `mutate` does if it failed."""
        register, decide, ballot, new, accept_round = sent
        with contextlib.suppress(Moved, Stale):
            if await self._end_accept(accept_round) is None:
                return MutationResult(ABSENT, ballot, new)
        self._series.pop(register.range_id, None)
        return await self._serialized(register, decide, Attempt(wire.WANT_META, ballot, sent=True))

    async def overwrite(
        self,
        registers: Sequence[Register],
        new: NewRecord,
        attempts: dict[bytes, Attempt] | None = None,
    ) -> None:
        """Store one record under several names of a range, regardless of their current values.

        The prepare phase is skipped, so this usually takes one round. If the accept fails, for
        example on a higher ballot, each name falls back to the normal protocol. That protocol first
        checks whether this request already took effect, because another writer may have built on
        it.

        The new record has a new lineage, so a concurrent writer of the same name may get
        UnknownOutcome. The errors are those of `mutate`.

        A caller that resumes after Stale passes the same `attempts`, which starts empty, each time.
        """
        is_resumable, attempts = attempts is not None, {} if attempts is None else attempts
        unsent = [register for register in registers if register.name not in attempts]
        if unsent:
            ballot, is_stored = await self._accept_blindly(unsent, new)
            for register in unsent:
                attempts[register.name] = Attempt(
                    wire.WANT_META, ballot, sent=True, resumable=is_resumable
                )
            if is_stored and len(unsent) == len(registers):
                return
        for register in registers:
            await self._mutate(register, lambda _: new, attempts[register.name])

    async def _accept_blindly(
        self, registers: Sequence[Register], new: NewRecord
    ) -> tuple[bytes, bool]:
        """Send one accept without a prepare; return its ballot and whether it was stored."""
        range_id, _, stage, _ = registers[0]
        replicas = self._cluster.index_replicas(range_id)
        ballot = self._cluster.clock.ballot(stage, replicas.config)
        envelope = _overwrite_envelope(ballot, new.record)
        body = b"".join((new.summary, envelopes.encode_envelope(envelope), new.inline))
        check_size(new, body)
        heads = [accept_head(register, 0, ballot, new=new, body=body) for register in registers]
        call = wire.encode(wire.AcceptAll(heads))
        with contextlib.suppress(Moved, Stale):
            return ballot, await self._run_accept(replicas, wire.ACCEPT_ALL, call, body) is None
        return ballot, False

    async def renew(self, register: Register) -> None:
        """Accept the current record again at a new ballot on every responding replica.

        This updates a replica that promised a ballot whose accept never arrived.
        """
        await self.mutate(register, unchanged_record, needs_inline=True)

    async def _mutate(self, register: Register, decide: Decide, attempt: Attempt) -> MutationResult:
        loop = asyncio.get_running_loop()
        start = loop.time()
        tries = 0
        while True:
            try:
                outcome = await self._try_mutation(register, decide, attempt)
            except Moved as moved:
                outcome = await self._wait_for_ring(moved)
            except Stale:
                if attempt.sent and not attempt.resumable:
                    raise container_changed() from None
                raise
            if isinstance(outcome, MutationResult):
                return outcome
            if outcome.above != ZERO:
                self._cluster.clock.observe(clock_of(outcome.above))
            lost = bool(outcome.lost) and self._majority_unreachable(register)
            raise_unless_retryable(outcome, attempt, loop.time() - start, lost=lost)
            await self._back_off(tries)
            tries += 1

    async def _try_mutation(
        self, register: Register, decide: Decide, attempt: Attempt
    ) -> MutationResult | Blocked:
        """Run one prepare and one accept. Blocked means retry with a higher ballot."""
        replicas = self._cluster.index_replicas(register.range_id)
        ballot = self._cluster.clock.ballot(register.stage, replicas.config)
        value = await self._prepare(replicas, register, ballot, attempt)
        if isinstance(value, Blocked):
            return value
        if not value.complete:
            return Blocked(ZERO, 0, full=False)
        parent = envelope_of(value)
        current = stored_of(value, parent)
        done = self._already_applied(envelopes.with_floor(parent, register.floor), attempt)
        new, rejection = (None, None) if done else call_decide(decide, current)
        request_id, body = attempt.request_id or ballot, b""
        if new is not None:
            new = with_changes_of(parent, new)
            body = body_of(parent, request_id, new)
            try:
                check_size(new, body)
            # An accept from an earlier attempt may already be in flight.
            except Refused as too_large:
                new, rejection = None, too_large
        if new is None:
            try:
                return await self._result_from_current(
                    replicas, register, ballot, value, attempt, rejection
                )
            finally:
                # Break the cycle between the exception and this frame, which holds all data read.
                del rejection
        if _is_late(new, value):
            raise _too_late()
        attempt.request_id, attempt.sent = request_id, True
        head = accept_head(register, value.generation, ballot, new=new, body=body)
        sample = self._sample(register, replicas) if new.record != envelopes.NIL else None
        accept_round = self._begin_accept(replicas, wire.ACCEPT, head, body)
        blocked = await self._end_accept(accept_round)
        if blocked is None and self.cache is not None and sample is not None:
            self.cache.put(sample, accept_round.granted, written_record(ballot, new), written=True)
        return blocked or MutationResult(current, ballot, new)

    async def _prepare_next(self, register: Register, prefix: bytes) -> None:
        """Run one prepare for all future names under `prefix`, unless an earlier one is valid."""
        range_id, name, stage, _ = register
        replicas = self._cluster.index_replicas(range_id)
        now_s = asyncio.get_running_loop().time()
        series, config = self._series.get(range_id), replicas.config
        if series is None or not series.is_valid(prefix, stage=stage, config=config, now_s=now_s):
            self._series = {
                key: entry for key, entry in self._series.items() if entry.until_s > now_s
            }
            series = self._series[range_id] = Series(prefix, name, now_s + SERIES_S)
            await self._prepare_series(replicas, register, series)

    async def _prepare_series(self, replicas: Replicas, register: Register, series: Series) -> None:
        """Run one prepare for all future names of a series.

        If no majority grants it, each name needs its own prepare for the next SERIES_RETRY_S.
        """
        range_id, name, stage, _ = register
        targets, majority, config = replicas
        ballot, generation = self._cluster.clock.ballot(stage, config), self._cluster.generation
        head = wire.encode(
            wire.PrepareSeries(range_id, name, prefix_end(series.prefix), ballot, generation)
        )
        replies = await Round(
            targets, wire.PREPARE_SERIES, lambda _: head, enough=majority.granted
        ).run(timeout_s=HEDGE_S)
        result = propose.evaluate_replies(replies, majority, {})
        if isinstance(result, QuorumValue):
            self._cluster.observe_generation(result.generation)
            series.on_granted(ballot, result, stage=stage, config=config)
        else:
            series.until_s = asyncio.get_running_loop().time() + SERIES_RETRY_S

    def _already_applied(self, parent: Envelope, attempt: Attempt) -> bool:
        """Return True if an earlier attempt of this request has already taken effect.

        Raise UnknownOutcome if the request is too old for the record's recent request IDs to show
        that.
        """
        if not attempt.request_id:
            return False
        applied = envelopes.was_applied(parent, attempt.request_id)
        if applied is None and not attempt.sent:
            raise UnknownOutcome(
                "Forgotten", "it can no longer be determined whether this request took effect"
            )
        if applied is None:
            raise UnknownOutcome("UnknownOutcome", "the change may or may not have taken effect")
        return applied

    async def _result_from_current(
        self,
        replicas: Replicas,
        register: Register,
        ballot: bytes,
        value: QuorumValue,
        attempt: Attempt,
        rejection: Refused | None,
    ) -> MutationResult | Blocked:
        """Finish a mutation that leaves the record unchanged, raising `rejection` if it is set.

        The record is first accepted again if no majority has confirmed it, or if this mutation has
        already sent an accept. Return Blocked if the mutation must be retried.
        """
        current = stored_of(value, envelope_of(value))
        state = value.state
        if _must_reaccept(value, attempt):
            if state.inline_bytes and attempt.want != wire.WANT_ALL:
                attempt.want = wire.WANT_ALL
                return Blocked(ZERO, 0, full=False)
            blocked = await self._reaccept(
                replicas,
                register,
                value.generation,
                ballot,
                new=unchanged_record(current),
                body=bytes(value.body),
            )
            if blocked is not None:
                return blocked
            current = current._replace(ballot=ballot)
        if rejection is not None:
            try:
                raise rejection
            finally:
                del rejection
        return MutationResult(current, current.ballot, None, certain=not attempt.request_id)

    # -- Rounds -----------------------------------------------------------------------------------

    async def _prepare(
        self, replicas: Replicas, register: Register, ballot: bytes, attempt: Attempt
    ) -> QuorumValue | Blocked:
        targets, majority, _ = replicas
        generation = self._cluster.generation
        head = wire.encode(
            wire.Prepare(register.range_id, register.name, ballot, attempt.want, generation)
        )
        self._rotation += 1
        first = preferred_replicas(targets, majority, self._rotation)
        replies = await Round(targets, wire.PREPARE, lambda _: head, enough=majority.granted).run(
            first=first, hedge_s=HEDGE_S, timeout_s=ROUND_TIMEOUT_S
        )
        wants = dict.fromkeys(range(len(targets)), attempt.want)
        result = propose.evaluate_replies(replies, majority, wants)
        if isinstance(result, Fenced):
            raise Stale(result.stage)
        if isinstance(result, QuorumValue):
            self._cluster.observe_generation(result.generation)
            if result.floor and self._has_rolled_back_replica(replicas, register, replies):
                return Blocked(ZERO, 0, full=False)
        return result

    @staticmethod
    def _has_rolled_back_replica(replicas: Replicas, register: Register, replies: Replies) -> bool:
        """Return True if any responding replica was restored from an older copy.

        Such replicas are notified, and do not vote until they have resynchronised their data.
        """
        targets, majority, config = replicas
        if len(majority.sets) > 1:
            return False  # A joining replica has never had a floor.
        older, common_floor = propose.rolled_back_replicas(replies)
        call = wire.encode(
            maintenance_wire.Floor(register.range_id, config, common_floor or ZERO, common_floor)
        )
        for position in older:
            targets[position].link.notify(wire.FLOOR, targets[position].device, call, b"")
        return bool(older)

    async def _reaccept(
        self,
        replicas: Replicas,
        register: Register,
        basis: int,
        ballot: bytes,
        *,
        new: NewRecord,
        body: bytes,
    ) -> Blocked | None:
        """Re-accept the current record on all replicas; return None on a majority.

        `basis` is the generation of the devices that held the record.

        Raises:
            Moved: The range has moved.
            Stale: The range was fenced at a later stage.
            UnknownOutcome: The accept was too late.
        """
        head = accept_head(register, basis, ballot, new=new, body=body, settles=True)
        return await self._run_accept(replicas, wire.ACCEPT, head, body)

    async def _run_accept(
        self, replicas: Replicas, operation: int, head: bytes, body: bytes
    ) -> Blocked | None:
        """Run an accept round to completion."""
        return await self._end_accept(self._begin_accept(replicas, operation, head, body))

    def _begin_accept(
        self,
        replicas: Replicas,
        operation: int,
        head: bytes,
        body: bytes,
        *,
        alone: bool = False,
        stored: Callable[[], None] | None = None,
    ) -> Round:
        """Start an accept round.

        With `alone`, a fixed majority is contacted first, and the remaining replicas shortly
        afterwards. The remaining replicas can then store many records in one batch, which is
        cheaper for data that is not read soon.
        """
        targets, majority, _ = replicas
        granted = _accept_condition(replicas)
        first = preferred_replicas(targets, majority, 0) if alone else None
        accept_round = Round(targets, operation, lambda _: head, body=body, enough=granted)
        accept_round.begin(
            first=first,
            hedge_s=HEDGE_S,
            timeout_s=ROUND_TIMEOUT_S,
            refused_wait_s=ACCEPT_REFUSED_WAIT_S,
            immediate=alone,
            on_enough=stored,
        )
        return accept_round

    @staticmethod
    async def _end_accept(accept_round: Round) -> Blocked | None:
        """Wait for an accept round; return None if a majority accepted, otherwise Blocked.

        Raises:
            Moved: The range has moved.
            Stale: The range was fenced at a later stage.
            UnknownOutcome: Garbage collection may have deleted the blobs.
        """
        replies = await accept_round.end()
        if accept_round.enough(replies):
            accept_round.notify_rest()
            return None
        propose.raise_if_moved(replies)
        if any(frame.status == wire.LATE for frame in replies.values()):
            raise _too_late()
        if (fence := propose.find_fence(replies)) is not None:
            raise Stale(fence.stage)
        return propose.summarize_failure(replies, len(accept_round.targets))


def _is_late(new: NewRecord, prepared: QuorumValue) -> bool:
    """Return True if garbage collection may have deleted the blobs that a record adds.

    Each acceptor checks this too, but a device that joined after the last pass would accept the
    record. A later read could then adopt it from that one device.
    """
    return bool(new.flags & wire.HAS_BLOBS) and new.stamp < prepared.newest_generation - 1


def _too_late() -> UnknownOutcome:
    return UnknownOutcome(
        "TooLate",
        "the upload took so long that garbage collection may have deleted its data; "
        "upload it again",
    )


def _accept_condition(replicas: Replicas) -> Callable[[Replies], bool]:
    """Return the test of whether enough replicas have stored a record to acknowledge it."""
    return replicas.majority.granted


def _overwrite_envelope(ballot: bytes, record: bytes) -> Envelope:
    """Return an envelope that names its writer and declares all earlier requests unknown."""
    return Envelope(ballot, (ballot,), msgspec.Raw(record))


def _must_reaccept(value: QuorumValue, attempt: Attempt) -> bool:
    # After this request has sent an accept, only a higher accepted ballot prevents it from
    # taking effect.
    return attempt.sent or not value.confirmed


def _keep_current(current: StoredRecord) -> None:
    """Return None, so that the mutation only confirms the current record."""
    del current
