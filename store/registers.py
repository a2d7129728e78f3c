"""Reads and mutations of single registers: the rounds behind `store.propose`.

Every mutation is one CASPaxos round trip pair (prepare, accept) with a fresh ballot, retried until its
deadline; new names of a series are prepared together (`store.range_prepare`). Once an accept has been
sent, a retry first looks for its own request id in the lineage of what it finds, and raises UnknownOutcome
rather than guess. Mutations of one register from this process queue behind each other, so that they do
not outbid one another.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec

from core import limits
from core.ballot import ZERO, clock_of
from core.errors import Full, Moved, Refused, Stale, Unavailable, UnknownOutcome
from objectd import wire
from store import envelope as envelopes
from store import propose
from store.cluster import Cluster, Replicas
from store.envelope import NIL, Envelope
from store.keyed_lock import KeyedLock
from store.propose import Blocked, Fenced, QuorumValue
from store.range_prepare import AGAIN_S, SERIES_S, Series, after
from store.round import HEDGE_S, Replies, Round, preferred

ROUND_TIMEOUT_S = 3.0
ACCEPT_REFUSED_WAIT_S = 0.25  # others may still store it, which saves another round
NO_MAJORITY_S = 2.5  # how long to wait for replicas to come back before answering 503
RECORD_BYTES_MAX = limits.RECORD_META_BYTES_MAX + limits.INLINE_BYTES_MAX
RETRY_S = (0.002, 0.005, 0.01, 0.02, 0.04)


class Register(NamedTuple):
    """Address of a register."""

    range_id: bytes
    name: bytes
    stage: int


class Stored(NamedTuple):
    """A confirmed record as read. `record` is nil-msgpack for a tombstone or an absent register."""

    ballot: bytes
    flags: int
    record: bytes
    inline: bytes
    summary: bytes = b""
    size: int = 0
    expires_s: int = 0

    @property
    def exists(self) -> bool:
        """There is a record, and it is no tombstone."""
        return self.record != NIL


class NewRecord(NamedTuple):
    """What a mutation wants stored. `record` NIL makes a tombstone.

    `stamp`: the lowest generation in which the blobs it names anew were written or touched.
    """

    record: bytes
    summary: bytes = b""
    inline: bytes = b""
    flags: int = 0
    size: int = 0
    expires_s: int = 0
    stamp: int = wire.NOTHING_NEW


class Mutated(NamedTuple):
    """Outcome of a mutation: what was there, and the ballot of what is there now.

    `new` is None when `decide` kept the record. `certain` is False when an earlier attempt of this
    request took effect, so `before` may be its result.
    """

    before: Stored
    ballot: bytes
    new: NewRecord | None
    certain: bool = True


ABSENT = Stored(ZERO, 0, NIL, b"")
Decide = Callable[[Stored], NewRecord | None]


class Sent(NamedTuple):
    """The next name of a series on its way to a majority."""

    register: Register
    decide: Decide
    ballot: bytes
    new: NewRecord
    work: Round


class _Attempt:
    """What one mutation remembers between its rounds. `sent`: an accept of it is on its way already.

    `request_id`: the ballot of its first accept, or what others know it by who may be at it as well.
    """

    __slots__ = ("request_id", "sent", "want")

    def __init__(self, want: int, request_id: bytes = b"", *, sent: bool = False) -> None:
        self.request_id = request_id
        self.sent = sent
        self.want = want


class Registers:
    """The register proposer of one process.

    `broken` names rules left out on purpose: the mutants that prove the simulator's checkers can see.
    """

    def __init__(self, cluster: Cluster, *, broken: frozenset[str] = frozenset()) -> None:
        self._cluster = cluster
        self._turnstile = KeyedLock()
        self._series: dict[bytes, Series] = {}  # by range
        self._turn = 0
        self._broken = broken

    # -- reading -------------------------------------------------------------------------------

    async def read(self, register: Register, *, inline: bool = True) -> Stored:
        """The current record, confirmed by a majority.

        Raises Stale when the range has been fenced at a later stage, Unavailable without a majority.
        """
        loop = asyncio.get_running_loop()
        start = loop.time()
        tries = 0
        while True:
            try:
                seen = await self._read_round(register, inline=inline)
            except Moved as moved:
                seen = await self._follow(moved)
            if isinstance(seen, QuorumValue):
                if (seen.confirmed or "no-write-back" in self._broken) and seen.complete:
                    return stored_of(seen, envelope_of(seen))
                return (await self.mutate(register, _keep, needs_inline=inline)).before
            waited = loop.time() - start
            hopeless = seen.lost and (waited > NO_MAJORITY_S or self._long_gone(register))
            if hopeless or waited > limits.READ_DEADLINE_S:
                raise Unavailable("NoMajority", "no majority of the index replicas answers")
            await self._pause(tries)
            tries += 1

    def _long_gone(self, register: Register) -> bool:
        """So many replicas have been unreachable for so long that waiting for them is over already."""
        targets, majority, _ = self._cluster.index_replicas(register.range_id)
        since_s = asyncio.get_running_loop().time() - NO_MAJORITY_S
        gone = [target.link.gone_since_s for target in targets]
        return not majority.of([n for n, s in enumerate(gone) if s is None or s > since_s])

    async def _follow(self, moved: Moved) -> Blocked:
        """Learn the ring by which the range has moved; then the round is repeated."""
        await self._cluster.learn(moved.epoch)
        return Blocked(ZERO, 0, full=False)

    async def _read_round(self, register: Register, *, inline: bool) -> QuorumValue | Blocked:
        range_id, name, stage = register
        targets, majority, config = self._cluster.index_replicas(range_id)
        self._turn += 1
        first = preferred(targets, majority, self._turn)
        wants = dict.fromkeys(range(len(targets)), wire.WANT_ALL if inline else wire.WANT_META)
        for position in first[1:]:
            wants[position] = wire.WANT_BALLOT
        heads = {
            want: wire.encode(wire.Read(range_id, name, stage, want, config))
            for want in set(wants.values())
        }
        judge = propose.ReadJudge(majority, wants)
        replies = await Round(
            targets,
            wire.READ,
            lambda position: heads[wants[position]],
            enough=judge.settled,
            usable=majority.granted,
        ).run(
            first=first,
            hedge_s=HEDGE_S,
            timeout_s=ROUND_TIMEOUT_S,
            refused_wait_s=HEDGE_S,
        )
        judged = judge.judge(replies)
        if isinstance(judged, Fenced):
            raise Stale(judged.stage)
        if isinstance(judged, QuorumValue):
            self._cluster.heard(judged.generation)
        return judged

    # -- mutating ------------------------------------------------------------------------------

    async def mutate(
        self,
        register: Register,
        decide: Decide,
        *,
        needs_inline: bool = False,
        series: bytes = b"",
        request_id: bytes = b"",
    ) -> Mutated:
        """Replace the record by `decide(current)`, atomically; None keeps it as it is.

        `decide` may raise a Refused error: it is passed on once the record it rests on is confirmed, and
        nothing changes. It may be called several times. With `needs_inline` it sees the inline bytes.
        `series`: what names begin with of which the caller adds one after the other; this is the next one.
        `request_id`: of `new_request`. With it this takes effect once, whoever tries it how often; if it did before, nothing is
        decided, and `new` is None. Raises UnknownOutcome("Forgotten") when that is too long ago to tell.
        Raises Stale, Full, UnknownOutcome, Unavailable.
        """
        if series:
            await self._prepare_next(register, series)
            sent = self.send_next(register, decide, series)
            if sent is not None:
                return await self.settle(sent)
        if request_id:
            # so that whatever hides this change one day is above its id
            self._cluster.clock.observe(clock_of(request_id))
        want = wire.WANT_ALL if needs_inline else wire.WANT_META
        return await self._in_turn(register, decide, _Attempt(want, request_id))

    async def new_request(self, register: Register) -> bytes:
        """An id for one change of this register that several may try: above all that is in its way now."""
        stored = await self.read(register, inline=False)
        self._cluster.clock.observe(clock_of(stored.ballot))
        config = self._cluster.index_replicas(register.range_id).config
        return self._cluster.clock.ballot(register.stage, config)

    async def _in_turn(self, register: Register, decide: Decide, attempt: _Attempt) -> Mutated:
        """Behind others of this process that change the same record."""
        key = (register.range_id, register.name)
        try:
            async with self._turnstile.turn(key, limits.MUTATION_DEADLINE_S):
                return await self._mutate(register, decide, attempt)
        except TimeoutError:
            raise Unavailable("Contended", "too many writers wait for this name") from None

    def send_next(
        self,
        register: Register,
        decide: Decide,
        prefix: bytes,
        stored: Callable[[], None] | None = None,
    ) -> Sent | None:
        """Send the next name of a series to a majority, at once; None: nothing is sent, `mutate` is the way.

        Whoever gets something back waits for the outcome by `settle`. `stored` is called as soon as it is, before that.
        """
        range_id, name, stage = register
        replicas = self._cluster.index_replicas(range_id)
        series = self._series.get(range_id)
        now_s = asyncio.get_running_loop().time()
        if series is None or not series.stands(
            prefix, stage=stage, config=replicas.config, now_s=now_s
        ):
            return None
        if series.seen is None or not series.take(name):
            return None
        ballot, seen = series.ballot, series.seen
        new, _ = _decided(decide, ABSENT)
        if new is None:  # what was found is of a while ago: it answers nothing
            return None
        child = envelopes.descend(envelope_of(seen), ballot, new.record)
        body = b"".join((new.summary, envelopes.seal(child), new.inline))
        _check_size(new, body)
        head = _accept_head(register, seen.generation, ballot, new=new, body=body, lone=True)
        work = self._begin_store(replicas, wire.ACCEPT, head, body, lone=True, stored=stored)
        self._cluster.env.step_aside()
        return Sent(register, decide, ballot, new, work)

    async def settle(self, sent: Sent) -> Mutated:
        """Wait until a name that was sent is stored; what is in its way is dealt with as by `mutate`."""
        register, decide, ballot, new, work = sent
        with contextlib.suppress(Moved):
            if await self._end_store(work) is None:
                return Mutated(ABSENT, ballot, new)
        self._series.pop(register.range_id, None)
        return await self._in_turn(register, decide, _Attempt(wire.WANT_META, ballot, sent=True))

    async def overwrite(self, registers: Sequence[Register], new: NewRecord) -> None:
        """Store a record that does not depend on what is there under names of one range, mostly in one round.

        Nothing has to be learned, so nothing is prepared: whoever holds or has promised a higher ballot refuses, and then it
        goes the ordinary way, which looks for this request first: somebody may have built on it. The lineage begins
        anew, and its floor tells those who still wait for an answer about this name that they cannot know.
        Raises as `mutate`.
        """
        range_id, _, stage = registers[0]
        replicas = self._cluster.index_replicas(range_id)
        ballot = self._cluster.clock.ballot(stage, replicas.config)
        envelope = Envelope(ballot, (ballot,), msgspec.Raw(new.record))
        if "overwrite-untold" in self._broken:
            envelope = Envelope(ZERO, (), envelope.record)
        body = b"".join((new.summary, envelopes.seal(envelope), new.inline))
        _check_size(new, body)
        heads = [_accept_head(one, 0, ballot, new=new, body=body) for one in registers]
        call = wire.encode(wire.AcceptAll(heads))
        with contextlib.suppress(Moved):
            if await self._store(replicas, wire.ACCEPT_ALL, call, body) is None:
                return
        for register in registers:
            await self._mutate(register, lambda _: new, _Attempt(wire.WANT_META, ballot, sent=True))

    async def renew(self, register: Register) -> None:
        """Accept the current record again at a fresh ballot, on every replica that answers.

        This is how a replica that promised a ballot which never came is brought up to date.
        """
        await self.mutate(register, same, needs_inline=True)

    async def _mutate(self, register: Register, decide: Decide, attempt: _Attempt) -> Mutated:
        loop = asyncio.get_running_loop()
        start = loop.time()
        tries = 0
        while True:
            try:
                outcome = await self._try(register, decide, attempt)
            except Moved as moved:
                outcome = await self._follow(moved)
            if isinstance(outcome, Mutated):
                return outcome
            if outcome.above != ZERO:
                self._cluster.clock.observe(clock_of(outcome.above))
            lost = bool(outcome.lost) and self._long_gone(register)
            _give_up(outcome, attempt, loop.time() - start, lost=lost)
            await self._pause(tries)
            tries += 1

    async def _try(
        self, register: Register, decide: Decide, attempt: _Attempt
    ) -> Mutated | Blocked:
        """One prepare and one accept. Blocked means: try again with a higher ballot."""
        replicas = self._cluster.index_replicas(register.range_id)
        ballot = self._cluster.clock.ballot(register.stage, replicas.config)
        seen = await self._prepare(replicas, register, ballot, attempt)
        if isinstance(seen, Blocked):
            return seen
        if not seen.complete:
            return Blocked(ZERO, 0, full=False)
        parent = envelope_of(seen)
        current = stored_of(seen, parent)
        done = self._own_outcome(parent, attempt)
        new, refusal = (None, None) if done else _decided(decide, current)
        request_id, body = attempt.request_id or ballot, b""
        if new is not None:
            child = envelopes.descend(parent, request_id, new.record)
            body = b"".join((new.summary, envelopes.seal(child), new.inline))
            try:
                _check_size(new, body)
            except Refused as too_large:  # by now, perhaps: an accept may be on its way
                new, refusal = None, too_large
        if new is None:
            try:
                return await self._answer(replicas, register, ballot, seen, attempt, refusal)
            finally:
                del refusal  # it knows this frame by now, and the frame all that was read
        attempt.request_id, attempt.sent = request_id, True
        head = _accept_head(register, seen.generation, ballot, new=new, body=body)
        blocked = await self._store(replicas, wire.ACCEPT, head, body)
        return blocked or Mutated(current, ballot, new)

    async def _prepare_next(self, register: Register, prefix: bytes) -> None:
        """See that a new name of a series needs no prepare of its own."""
        range_id, name, stage = register
        replicas = self._cluster.index_replicas(range_id)
        now_s = asyncio.get_running_loop().time()
        series, config = self._series.get(range_id), replicas.config
        if series is None or not series.stands(prefix, stage=stage, config=config, now_s=now_s):
            self._series = {key: one for key, one in self._series.items() if one.until_s > now_s}
            series = self._series[range_id] = Series(prefix, name, now_s + SERIES_S)
            await self._prepare_series(replicas, register, series)

    async def _prepare_series(self, replicas: Replicas, register: Register, series: Series) -> None:
        """Ask for it: without a majority its names go the ordinary way for a moment."""
        range_id, name, stage = register
        targets, majority, config = replicas
        ballot, generation = self._cluster.clock.ballot(stage, config), self._cluster.generation
        head = wire.encode(
            wire.PrepareSeries(range_id, name, after(series.prefix), ballot, generation)
        )
        replies = await Round(
            targets, wire.PREPARE_SERIES, lambda _: head, enough=majority.granted
        ).run(timeout_s=HEDGE_S)
        judged = propose.judge_held(replies, majority, {})
        if isinstance(judged, QuorumValue):
            self._cluster.heard(judged.generation)
            series.granted(ballot, judged, stage=stage, config=config)
        else:
            series.until_s = asyncio.get_running_loop().time() + AGAIN_S

    def _own_outcome(self, parent: Envelope, attempt: _Attempt) -> bool:
        """True when this request's earlier accept is part of what was found."""
        if not attempt.request_id or "no-lineage" in self._broken:
            return False
        known = envelopes.knows(parent, attempt.request_id)
        if known is None and not attempt.sent:
            raise UnknownOutcome("Forgotten", "nobody knows any more whether this took effect")
        if known is None:
            raise UnknownOutcome("UnknownOutcome", "the change may or may not have taken effect")
        return known

    async def _answer(
        self,
        replicas: Replicas,
        register: Register,
        ballot: bytes,
        seen: QuorumValue,
        attempt: _Attempt,
        refusal: Refused | None,
    ) -> Mutated | Blocked:
        """Answer from the record that was found, once it is confirmed (re-accepted if it was not)."""
        current = stored_of(seen, envelope_of(seen))
        held = seen.held
        # after an accept of our own was sent, only a higher accepted ballot makes sure it stays dead
        unsure = attempt.sent or not seen.confirmed
        if unsure and "unconfirmed-refusal" not in self._broken:
            if held.inline_bytes and attempt.want != wire.WANT_ALL:
                attempt.want = wire.WANT_ALL
                return Blocked(ZERO, 0, full=False)
            blocked = await self._accept(
                replicas,
                register,
                seen.generation,
                ballot,
                new=same(current),
                body=bytes(seen.body),
            )
            if blocked is not None:
                return blocked
            current = current._replace(ballot=ballot)
        if refusal is not None:
            try:
                raise refusal
            finally:
                del refusal
        return Mutated(current, current.ballot, None, certain=not attempt.request_id)

    # -- rounds --------------------------------------------------------------------------------

    async def _prepare(
        self, replicas: Replicas, register: Register, ballot: bytes, attempt: _Attempt
    ) -> QuorumValue | Blocked:
        targets, majority, _ = replicas
        generation = self._cluster.generation
        head = wire.encode(
            wire.Prepare(register.range_id, register.name, ballot, attempt.want, generation)
        )
        self._turn += 1
        first = preferred(targets, majority, self._turn)
        replies = await Round(targets, wire.PREPARE, lambda _: head, enough=majority.granted).run(
            first=first, hedge_s=HEDGE_S, timeout_s=ROUND_TIMEOUT_S
        )
        wants = dict.fromkeys(range(len(targets)), attempt.want)
        judged = propose.judge_held(replies, majority, wants)
        if isinstance(judged, Fenced):
            raise _fenced_at(judged, attempt)
        if isinstance(judged, QuorumValue):
            self._cluster.heard(judged.generation)
            if judged.floor and self._has_older_copies(replicas, register, replies):
                return Blocked(ZERO, 0, full=False)
        return judged

    @staticmethod
    def _has_older_copies(replicas: Replicas, register: Register, replies: Replies) -> bool:
        """Some of those who answered were put back to an older copy. They are told, and take part in nothing until they have learned again."""
        targets, majority, config = replicas
        if len(majority.sets) > 1:
            return False  # who joins has not had any floor
        older, known = propose.older_copies(replies)
        call = wire.encode(wire.Floor(register.range_id, config, known or ZERO, known))
        for position in older:
            targets[position].link.tell(wire.FLOOR, targets[position].device, call, b"")
        return bool(older)

    async def _accept(
        self,
        replicas: Replicas,
        register: Register,
        basis: int,
        ballot: bytes,
        *,
        new: NewRecord,
        body: bytes,
    ) -> Blocked | None:
        """Ask every replica to store what was found; None once a majority has. Raises Moved, UnknownOutcome.

        `basis`: the generation of the devices that held what this is built on.
        """
        head = _accept_head(register, basis, ballot, new=new, body=body, settles=True)
        return await self._store(replicas, wire.ACCEPT, head, body)

    async def _store(
        self, replicas: Replicas, operation: int, head: bytes, body: bytes
    ) -> Blocked | None:
        """The round of `_accept`."""
        return await self._end_store(self._begin_store(replicas, operation, head, body))

    def _begin_store(
        self,
        replicas: Replicas,
        operation: int,
        head: bytes,
        body: bytes,
        *,
        lone: bool = False,
        stored: Callable[[], None] | None = None,
    ) -> Round:
        """Begin the round of `_accept`.

        `lone`: a majority is asked, always the same one, and the others are told a moment later. What nobody
        else reads soon is stored with less work that way: they take many such records at once.
        """
        targets, majority, _ = replicas
        granted = _one_granted if "write-quorum-1" in self._broken else majority.granted
        first = preferred(targets, majority, 0) if lone else None
        work = Round(targets, operation, lambda _: head, body=body, enough=granted)
        work.begin(
            first=first,
            hedge_s=HEDGE_S,
            timeout_s=ROUND_TIMEOUT_S,
            refused_wait_s=ACCEPT_REFUSED_WAIT_S,
            at_once=lone,
            then=stored,
        )
        return work

    @staticmethod
    async def _end_store(work: Round) -> Blocked | None:
        """None once enough have stored it, else what is in the way. Raises Moved, UnknownOutcome."""
        replies = await work.end()
        if work.enough(replies):
            work.tell_rest()
            return None
        propose.check_placed(replies)
        if any(frame.status == wire.LATE for frame in replies.values()):
            raise UnknownOutcome("TooLate", "the upload took so long that it may have been swept")
        if propose.fenced(replies) is not None:
            raise UnknownOutcome("Fenced", "the container changed while the write was under way")
        return propose.blocked(replies, len(work.targets))

    async def _pause(self, tries: int) -> None:
        delay_s = RETRY_S[min(tries, len(RETRY_S) - 1)]
        await asyncio.sleep(delay_s * (0.5 + self._cluster.env.random()))


def _accept_head(
    register: Register,
    basis: int,
    ballot: bytes,
    *,
    new: NewRecord,
    body: bytes,
    lone: bool = False,
    settles: bool = False,
) -> bytes:
    """What tells a replica to store a record."""
    summary_bytes = len(new.summary)
    return wire.encode(
        wire.Accept(
            register.range_id,
            register.name,
            ballot,
            new.flags | (wire.GONE if new.record == NIL else 0),
            new.size,
            new.expires_s,
            wire.digest_of(body),
            summary_bytes,
            len(body) - summary_bytes - len(new.inline),
            basis=basis,
            stamp=new.stamp,
            alone=lone and bool(new.inline),
            settles=settles,
        )
    )


def _one_granted(replies: Replies) -> bool:
    """A mutant's majority: one replica."""
    return any(frame.status == wire.OK for frame in replies.values())


def same(current: Stored) -> NewRecord:
    """What is stored, to be stored again."""
    return NewRecord(
        current.record,
        current.summary,
        current.inline,
        current.flags,
        current.size,
        current.expires_s,
    )


def _check_size(new: NewRecord, body: bytes) -> None:
    """Refuse what no replica could hold. Raises Refused("RecordTooLarge")."""
    if len(new.summary) > wire.SUMMARY_BYTES_MAX or len(body) > RECORD_BYTES_MAX:
        raise Refused(
            "RecordTooLarge", "the metadata of this name and its older versions is too large"
        )


def _keep(current: Stored) -> None:
    """The identity mutation: settle the record as it is."""
    del current


def _decided(decide: Decide, current: Stored) -> tuple[NewRecord | None, Refused | None]:
    """The caller's decision on a record, or its refusal, which waits until the record is confirmed."""
    try:
        return decide(current), None
    except Refused as refusal:
        return None, refusal


def _fenced_at(judged: Fenced, attempt: _Attempt) -> Unavailable:
    if attempt.sent:
        return UnknownOutcome("Fenced", "the container changed while the write was under way")
    return Stale(judged.stage)


def _give_up(outcome: Blocked, attempt: _Attempt, waited_s: float, *, lost: bool) -> None:
    """Raise when a blocked mutation must not be tried again."""
    if outcome.full:
        raise Full("InsufficientStorage", "the devices of this name have no room left")
    if attempt.sent:
        if waited_s > limits.MUTATION_DEADLINE_S - ROUND_TIMEOUT_S:
            raise UnknownOutcome("UnknownOutcome", "the change may or may not take effect")
        return
    hopeless = lost or (outcome.lost and waited_s > NO_MAJORITY_S)
    if hopeless or waited_s > limits.MUTATION_DEADLINE_S:
        raise Unavailable("NoMajority", "no majority of the index replicas answers")


def envelope_of(seen: QuorumValue) -> Envelope:
    """Lineage and record of what was seen."""
    start = seen.held.summary_bytes
    envelope = envelopes.unseal(seen.body[start : start + seen.held.meta_bytes])
    return envelopes.raised(envelope, seen.floor) if seen.floor else envelope


def stored_of(seen: QuorumValue, envelope: Envelope) -> Stored:
    """Record of what was seen."""
    held = seen.held
    if held.ballot == ZERO:
        return ABSENT
    end = held.summary_bytes + held.meta_bytes
    return Stored(
        held.ballot,
        held.flags,
        bytes(envelope.record),
        bytes(seen.body[end:]),
        bytes(seen.body[: held.summary_bytes]),
        held.size,
        held.expires_s,
    )
