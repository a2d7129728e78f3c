"""The acceptor never breaks a promise, even across restarts."""

from __future__ import annotations

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from core.ballot import ZERO, clock_of, pack_ballot, stage_of
from core.limits import CEILING_AHEAD_US
from objectd import acceptor as acceptors
from objectd.acceptor import Acceptor

KEYS = (b"a", b"b", b"c")
keys = st.sampled_from(KEYS)
ballots = st.builds(
    pack_ballot, st.integers(0, 2), st.integers(1, 12).map(lambda n: n * 10**6), st.integers(1, 3)
)


class AcceptorRules(RuleBasedStateMachine):
    """State machine that drives an acceptor as a device does, with random restarts.

    `promised` records the highest ballot ever granted for each key. The acceptor must honour these
    promises although it loses them at each restart.
    """

    def __init__(self) -> None:
        super().__init__()
        self.acceptor = Acceptor(0)
        self.synced_us = 0
        self.stage = 0
        self.promised: dict[bytes, bytes] = dict.fromkeys(KEYS, ZERO)
        self.held: dict[bytes, bytes] = dict.fromkeys(KEYS, ZERO)
        self.writing: dict[bytes, bytes] = {}

    @rule(key=keys, ballot=ballots)
    def prepare(self, key: bytes, ballot: bytes) -> None:
        if key in self.writing or stage_of(ballot) < self.stage:
            return
        blocking = self.acceptor.prepare_blocker(key, ballot, self.held[key])
        if blocking is not None:
            assert blocking >= ballot, "a refusal names what stands in the way"
            return
        assert ballot > self.promised[key], "promised below an earlier promise"
        assert ballot > self.held[key]
        self.stage = stage_of(ballot)  # The stage is fenced durably before the promise.
        needed_us = self.acceptor.required_ceiling(ballot)
        if needed_us is not None:
            assert needed_us >= clock_of(ballot)
            self.synced_us = max(self.synced_us, needed_us)
            self.acceptor.on_ceiling_synced(needed_us)
            assert self.acceptor.required_ceiling(ballot) is None
        self.acceptor.promise(key, ballot)
        self.promised[key] = ballot

    @rule(ballot=ballots)
    def prepare_series(self, ballot: bytes) -> None:
        """Prepare a whole range. All keys belong to the range with the empty ID."""
        if self.writing or stage_of(ballot) < self.stage:
            return
        highest_accepted = max(self.held.values())
        blocking = self.acceptor.series_blocker(
            b"", ballot, b"" if highest_accepted == ZERO else highest_accepted
        )
        if blocking is not None:
            assert blocking >= ballot, "a refusal names what stands in the way"
            return
        assert highest_accepted == ZERO
        self.stage = stage_of(ballot)
        needed_us = self.acceptor.required_ceiling(ballot)
        if needed_us is not None:
            self.synced_us = max(self.synced_us, needed_us)
            self.acceptor.on_ceiling_synced(needed_us)
        self.acceptor.promise(b"", ballot)
        self.promised = {key: max(previous, ballot) for key, previous in self.promised.items()}

    @rule(key=keys, ballot=ballots)
    def accept(self, key: bytes, ballot: bytes) -> None:
        if key in self.writing or ballot == self.held[key] or stage_of(ballot) < self.stage:
            return
        blocking = self.acceptor.accept_blocker(key, ballot, self.held[key])
        if blocking is not None:
            assert blocking > ballot or clock_of(ballot) <= self.acceptor.floor_us
            return
        assert ballot >= self.promised[key], "accepted below a promise"
        assert ballot > self.held[key], "accepted below what is held"
        self.acceptor.begin_accept(key, ballot)
        self.writing[key] = ballot

    @precondition(lambda self: self.writing)
    @rule(data=st.data(), good=st.booleans())
    def written(self, data: st.DataObject, *, good: bool) -> None:
        key = data.draw(st.sampled_from(sorted(self.writing)))
        ballot = self.writing.pop(key)
        if good:
            self.held[key] = ballot
            self.acceptor.finish_accept(key, ballot)

    @rule(data=st.data())
    def restart(self, data: st.DataObject) -> None:
        """Restart: in-flight writes may be lost, promises are lost, and ceilings persist."""
        for key, ballot in sorted(self.writing.items()):
            if data.draw(st.booleans()):
                self.held[key] = ballot
        self.writing.clear()
        self.acceptor = Acceptor(self.synced_us)

    @rule(key=keys)
    def a_fresh_ballot_gets_through(self, key: bytes) -> None:
        """Check that a ballot above the reported blockers is eventually granted."""
        if key in self.writing:
            return
        ballot = pack_ballot(2, 1, 9)
        assert self.stage <= 2
        for _ in range(4):
            blocking = self.acceptor.prepare_blocker(key, ballot, self.held[key])
            if blocking is None:
                return
            ballot = pack_ballot(max(2, stage_of(blocking)), clock_of(blocking) + 1, 9)
        raise AssertionError("refused again and again")

    @invariant()
    def the_ceiling_covers_every_promise(self) -> None:
        assert self.acceptor.ceiling_us >= self.acceptor.floor_us
        for ballot in self.promised.values():
            assert clock_of(ballot) <= max(self.synced_us, self.acceptor.ceiling_us)


AcceptorRules.TestCase.settings = settings(max_examples=100, stateful_step_count=30)
TestAcceptor = AcceptorRules.TestCase


def test_many_promises_are_kept_in_bounded_memory() -> None:
    """Old promises are merged into the promise floor, which still enforces them."""
    count = acceptors.PROMISES_MAX * 2
    acceptor = Acceptor(0)
    acceptor.on_ceiling_synced(10**9)
    for number in range(count):
        key, ballot = b"%d" % number, pack_ballot(0, number + 1, 1)
        assert acceptor.prepare_blocker(key, ballot, ZERO) is None
        acceptor.promise(key, ballot)
    assert len(acceptor._promised) <= acceptors.PROMISES_MAX
    for number in range(0, count, 997):
        lower = pack_ballot(0, number + 1, 0)
        assert acceptor.prepare_blocker(b"%d" % number, lower, ZERO) is not None
        assert acceptor.accept_blocker(b"%d" % number, lower, ZERO) is not None


def test_ceiling_is_requested_ahead_of_need() -> None:
    """As the clock advances, no promise has to wait for a disk write."""
    acceptor = Acceptor(0)
    synced = 0
    clock = 10**15
    acceptor.on_ceiling_synced(clock + CEILING_AHEAD_US)
    for _ in range(100):
        clock += CEILING_AHEAD_US // 5
        assert acceptor.required_ceiling(pack_ballot(0, clock, 1)) is None
        ahead = acceptor.advance_ceiling(clock)
        if ahead is not None:
            acceptor.on_ceiling_synced(ahead)
            synced += 1
    assert 20 < synced < 60
