"""A single *prepare* for a series of names that one writer adds in order. Pure.

The entries of a volume's log are such a series. They are always new names, and other writers touch
them only to end the log. One prepare for all future names saves a prepare per name (multi-instance
Paxos).

Safety does not depend on having a single writer, because a higher prepare on any name simply blocks
its accept. Three rules apply:

- A majority has promised the ballot and held none of the names, so each name may get any value at
  that ballot.
- A name gets only one value at that ballot. A retry uses the normal protocol with a new ballot.
- The prepare's result is old, so it is valid only for adding a name, and not for any other
  response.
"""

from __future__ import annotations

from store.register.propose import QuorumValue

# Lifetime of a series. A restarted replica rejects the old ballot and must not miss writes for
# longer than this.
SERIES_S = 5.0
SERIES_RETRY_S = 0.2  # Delay before retrying a prepare that was not granted in time.
NAMES_MAX = 4096  # Names added at one ballot.


class Series:
    """The future names that one shared prepare covers.

    These are the names in a range that start with `prefix` and sort at or after `first`. A majority
    promises `ballot` for all of them. The series expires at `until_s`.
    """

    __slots__ = ("ballot", "config", "first", "prefix", "prepared", "stage", "until_s", "used")

    def __init__(self, prefix: bytes, first: bytes, until_s: float) -> None:
        self.prefix = prefix
        self.first = first
        self.until_s = until_s
        self.stage = self.config = -1
        self.ballot = b""
        self.prepared: QuorumValue | None = None  # None while the prepare is pending.
        self.used: set[bytes] = set()

    def on_granted(self, ballot: bytes, value: QuorumValue, *, stage: int, config: int) -> None:
        """Record that a majority of this config's replicas has promised `ballot`."""
        self.ballot, self.prepared, self.stage, self.config = ballot, value, stage, config

    def is_valid(self, prefix: bytes, *, stage: int, config: int, now_s: float) -> bool:
        """Return True if this granted or pending series is still valid for a writer."""
        if self.prefix != prefix or now_s >= self.until_s or len(self.used) >= NAMES_MAX:
            return False
        return self.prepared is None or (self.stage, self.config) == (stage, config)

    def claim(self, name: bytes) -> bool:
        """Return True if `name` may be written at the series' ballot, without its own prepare.

        The ballot must have been granted, and `name` must not sort before `first`. Each name can be
        claimed only once.
        """
        if self.prepared is None or name < self.first or name in self.used:
            return False
        self.used.add(name)
        return True


def prefix_end(prefix: bytes) -> bytes:
    """Return the first name after all names with `prefix`. The prefix must not end in byte 255."""
    return prefix[:-1] + bytes((prefix[-1] + 1,))
