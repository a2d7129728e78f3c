"""The CASPaxos acceptor of a device. Pure.

The register model and the simulator check these rules (see ARCHITECTURE.md):

- A *prepare* is granted only above both the promised and the stored ballot. An *accept* is granted
  only at or above both.
- Nothing is granted or accepted at or below the promise floor. After a restart, the floor is the
  last synced ceiling, because promises are kept only in memory.
- A promise for a range applies to each of its names. It is given for a *series* of names that a
  writer will add, and only while none of them is stored. The writer may then store each with an
  *accept* alone.
- A grant requires a ceiling above its clock to be on disk already (`required_ceiling`).
- Requests with an older ballot stage than the range has seen are rejected as stale.

The caller applies an accept only once its record is on stable storage, and delays other calls on
the same register until then.
"""

from __future__ import annotations

from core.ballot import clock_of, pack_ballot, stage_of
from core.limits import CEILING_AHEAD_US

PROMISES_MAX = 65_536
RANGE_END = 17  # A register key consists of one byte, the range ID and the name.


class Acceptor:
    """The CASPaxos acceptor of one device, which tracks the ballots that it has promised.

    Ballots are 16 bytes and compare as bytes. Clocks are in microseconds.
    """

    def __init__(self, floor_us: int) -> None:
        self.floor_us = floor_us
        self.ceiling_us = floor_us
        self._promised: dict[bytes, bytes] = {}

    def prepare_blocker(self, key: bytes, ballot: bytes, stored_ballot: bytes) -> bytes | None:
        """Return the ballot that blocks a prepare, or None if it may be granted."""
        blocking = max(self._promise_for(key), stored_ballot)
        if ballot <= blocking:
            return blocking
        return self._floor_blocker(ballot)

    def series_blocker(self, range_id: bytes, ballot: bytes, stored_ballot: bytes) -> bytes | None:
        """Return the ballot that blocks a series prepare, or None if it may be granted.

        A series prepare reserves names that do not exist yet. If one of them is already stored, the
        caller passes its ballot as `stored_ballot`, and the prepare is always blocked. Otherwise
        `stored_ballot` is empty.
        """
        return (
            max(ballot, stored_ballot)
            if stored_ballot
            else self.prepare_blocker(range_id, ballot, b"")
        )

    def _promise_for(self, key: bytes) -> bytes:
        """Return the higher of a register's own promise and that of its range."""
        promised = self._promised
        return max(promised.get(key, b""), promised.get(key[1:RANGE_END], b""))

    def accept_blocker(self, key: bytes, ballot: bytes, stored_ballot: bytes) -> bytes | None:
        """Return the ballot that blocks an accept, or None if it may be stored."""
        blocking = max(self._promise_for(key), stored_ballot)
        if ballot < blocking:
            return blocking
        return self._floor_blocker(ballot)

    def _floor_blocker(self, ballot: bytes) -> bytes | None:
        if clock_of(ballot) <= self.floor_us:
            return pack_ballot(stage_of(ballot), self.floor_us, 0xFFFFFFFF)
        return None

    def required_ceiling(self, ballot: bytes) -> int | None:
        """Return the promise ceiling (µs) that must be on disk before `ballot` is promised.

        Return None if the current ceiling is already at or above the ballot's clock.
        """
        clock_us = clock_of(ballot)
        return None if clock_us <= self.ceiling_us else clock_us + CEILING_AHEAD_US

    def advance_ceiling(self, clock_us: int) -> int | None:
        """Return a new promise ceiling (µs) to store, or None if it is still far above `clock_us`.

        The ceiling is a durable upper bound on the clocks of promised ballots. Raising it in
        advance means that promises need not wait for the disk.
        """
        if clock_us + CEILING_AHEAD_US // 2 <= self.ceiling_us:
            return None
        return clock_us + CEILING_AHEAD_US

    def on_ceiling_synced(self, ceiling_us: int) -> None:
        """Record that a ceiling is on disk."""
        self.ceiling_us = max(self.ceiling_us, ceiling_us)

    def promise(self, key: bytes, ballot: bytes) -> None:
        """Record a granted prepare for a register key or a range ID.

        Above PROMISES_MAX promises, the older half is discarded. `floor_us` is raised to their
        highest clock, so the ballots that they blocked remain blocked.
        """
        assert clock_of(ballot) <= self.ceiling_us
        self._promised[key] = ballot
        if len(self._promised) > PROMISES_MAX:
            for old_key in list(self._promised)[: PROMISES_MAX // 2]:
                old = self._promised.pop(old_key)
                self.floor_us = max(self.floor_us, clock_of(old))

    def begin_accept(self, key: bytes, ballot: bytes) -> None:
        """Record an accept in progress, which blocks lower ballots while it is written."""
        self._promised[key] = ballot

    def finish_accept(self, key: bytes, ballot: bytes) -> None:
        """Discard a register's in-memory promise after an accept at `ballot` is on disk.

        The stored record now blocks lower ballots. A promise for a higher ballot is kept.
        """
        if self._promised.get(key, b"") <= ballot:
            self._promised.pop(key, None)
