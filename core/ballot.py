"""Ballots: hybrid logical timestamps that order every round on every register. Pure.

A ballot is 16 bytes, ordered as bytes: config (3, the epoch in which the replicas of the range last
changed), stage (3, how often the range was fenced), clock (7, microseconds, never behind the wall
clock nor behind anything seen), proposer (3, drawn by each process run). Config and stage are the most
significant parts, so that a range that has moved or was fenced outranks every older request.
"""

from __future__ import annotations

from collections.abc import Callable

BALLOT_BYTES = 16
CONFIG_MAX = STAGE_MAX = PROPOSER_MAX = 2**24 - 1
CLOCK_MAX_US = 2**56 - 1
ZERO = bytes(BALLOT_BYTES)
_PROPOSER = 13  # offset
_ALL = b"\xff\xff\xff"


def make_ballot(stage: int, clock_us: int, proposer: int, config: int = 0) -> bytes:
    """Pack a ballot."""
    return ((((config << 24 | stage) << 56) | clock_us) << 24 | proposer).to_bytes(16, "big")


def config_of(ballot: bytes) -> int:
    """The epoch of the replica set a ballot is for."""
    return int.from_bytes(ballot[:3], "big")


def stage_of(ballot: bytes) -> int:
    """The range stage a ballot belongs to."""
    return int.from_bytes(ballot[3:6], "big")


def clock_of(ballot: bytes) -> int:
    """Clock part, microseconds."""
    return int.from_bytes(ballot[6:13], "big")


def had_by_all(floor: bytes) -> bytes:
    """The floor of a range that says of itself that every replica has had it."""
    return floor[:_PROPOSER] + _ALL


def is_had_by_all(floor: bytes) -> bool:
    """See `had_by_all`."""
    return floor[_PROPOSER:] == _ALL


def is_reached(floor: bytes, by: bytes) -> bool:
    """A replica whose floor is `by` has had this one."""
    return floor[:_PROPOSER] <= by[:_PROPOSER]


def _never() -> float:
    return 0.0


class HybridClock:
    """Strictly increasing microseconds that follow the wall clock and everything observed.

    A wall clock that was once years ahead leaves ballots that are, and with them everybody's next ones. So that their age can be
    told all the same, time goes on from there: `steady_s` is any clock that only passes, in seconds.
    """

    def __init__(
        self, wall_us: Callable[[], int], proposer: int, steady_s: Callable[[], float] = _never
    ) -> None:
        self._wall_us = wall_us
        self._steady_s = steady_s
        self.proposer = proposer & PROPOSER_MAX
        self.last_us = 0
        self._last_s = 0.0  # when that was

    def now_us(self) -> int:
        """The time by which ballots are made: what was made an hour ago is an hour behind it."""
        passed_us = int((self._steady_s() - self._last_s) * 1e6)
        return max(self._wall_us(), self.last_us + passed_us)

    def tick(self) -> int:
        """Next clock value."""
        self._set(max(self.last_us + 1, self.now_us()))
        return self.last_us

    def observe(self, clock_us: int) -> None:
        """Never fall behind a value seen elsewhere."""
        if clock_us > self.last_us:
            self._set(max(clock_us, self.now_us()))

    def _set(self, clock_us: int) -> None:
        self.last_us, self._last_s = clock_us, self._steady_s()

    def ballot(self, stage: int, config: int = 0) -> bytes:
        """A fresh ballot above all earlier ones of this config and stage."""
        return make_ballot(stage, self.tick(), self.proposer, config)
