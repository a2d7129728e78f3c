"""Ballots: hybrid logical timestamps that order all rounds on all registers. Pure.

A ballot is 16 bytes and compares bytewise. Its fields are, in order:

- config (3 bytes): the epoch in which the range's replicas last changed.
- stage (3 bytes): how many times the range was fenced.
- clock (7 bytes): microseconds, never behind the wall clock or any observed value.
- proposer (3 bytes): chosen at random by each process run.

Config and stage are most significant, so a ballot from after a move or fence outranks every older
request.
"""

from __future__ import annotations

from collections.abc import Callable

BALLOT_BYTES = 16
CONFIG_MAX = STAGE_MAX = PROPOSER_MAX = 2**24 - 1
CLOCK_MAX_US = 2**56 - 1
ZERO = bytes(BALLOT_BYTES)
_PROPOSER = 13  # Byte offset of the proposer field.
_ALL = b"\xff\xff\xff"


def pack_ballot(stage: int, clock_us: int, proposer: int, config: int = 0) -> bytes:
    """Pack the fields of a ballot into 16 bytes."""
    return ((((config << 24 | stage) << 56) | clock_us) << 24 | proposer).to_bytes(16, "big")


def config_of(ballot: bytes) -> int:
    """Return the ballot's config field: the ring epoch in which the replicas last changed."""
    return int.from_bytes(ballot[:3], "big")


def stage_of(ballot: bytes) -> int:
    """Return the ballot's stage: the number of times that its index range had been fenced.

    After an index range is fenced, its replicas reject requests with a lower stage.
    """
    return int.from_bytes(ballot[3:6], "big")


def clock_of(ballot: bytes) -> int:
    """Return the clock field of a ballot, in microseconds."""
    return int.from_bytes(ballot[6:13], "big")


def mark_on_all_replicas(floor: bytes) -> bytes:
    """Return a tombstone floor, marked to show that every replica has received it.

    The marker is a special value in the ballot's proposer field.
    """
    return floor[:_PROPOSER] + _ALL


def is_on_all_replicas(floor: bytes) -> bool:
    """Return True if a tombstone floor has the marker set by `mark_on_all_replicas`."""
    return floor[_PROPOSER:] == _ALL


def is_reached(floor: bytes, by: bytes) -> bool:
    """Return True if a replica's tombstone floor, `by`, is at or above `floor`.

    The comparison ignores the proposer field, which may hold the marker of `mark_on_all_replicas`.
    """
    return floor[:_PROPOSER] <= by[:_PROPOSER]


def _never() -> float:
    return 0.0


class HybridClock:
    """A strictly increasing microsecond clock for ballots.

    It is never behind the wall clock or any value passed to `observe`.

    If a wall clock was once far ahead, this clock stays ahead too, because it cannot go back. It
    then advances at the rate of `steady_s`, a monotonic clock in seconds, so that the age of a
    ballot can still be measured.
    """

    def __init__(
        self, wall_us: Callable[[], int], proposer: int, steady_s: Callable[[], float] = _never
    ) -> None:
        self._wall_us = wall_us
        self._steady_s = steady_s
        self.proposer = proposer & PROPOSER_MAX
        self.last_us = 0
        self._last_s = 0.0  # Monotonic time at which `last_us` was set.

    def now_us(self) -> int:
        """Return the current time of this clock in microseconds, without advancing it.

        Subtracting a ballot's clock field from this time gives the ballot's age.
        """
        passed_us = int((self._steady_s() - self._last_s) * 1e6)
        return max(self._wall_us(), self.last_us + passed_us)

    def tick(self) -> int:
        """Advance the clock and return its new value."""
        self._set(max(self.last_us + 1, self.now_us()))
        return self.last_us

    def observe(self, clock_us: int) -> None:
        """Advance the clock to at least a value observed elsewhere."""
        if clock_us > self.last_us:
            self._set(max(clock_us, self.now_us()))

    def _set(self, clock_us: int) -> None:
        self.last_us, self._last_s = clock_us, self._steady_s()

    def ballot(self, stage: int, config: int = 0) -> bytes:
        """Return a new ballot above all earlier ones with this config and stage."""
        return pack_ballot(stage, self.tick(), self.proposer, config)
