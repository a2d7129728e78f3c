"""Names that one writer adds in order, and that were prepared all at once. Pure.

The entries of a volume's log are such a series: always new names, which nobody else writes but to end the log. One
*prepare* for all names from the next one on spares each of them its own (multi-instance Paxos). Nothing rests on
there being one writer: whoever prepares any of the names higher is simply in the way of its accept. Three rules:
- a majority has promised the ballot and held none of the names, so each may get any value at it;
- a name gets one value at it, ever: whoever has to try again goes the ordinary way, at a ballot of its own;
- what was found is of a while ago, so it is good for adding a name and for no other answer.
"""

from __future__ import annotations

from store.propose import QuorumValue

SERIES_S = 5.0  # a replica that restarted refuses the old ballot, and must not miss more than this
AGAIN_S = 0.2  # before names that were not granted in time are asked for again
NAMES_MAX = 4096  # added at one ballot


class Series:
    """One range's names from `first` on that begin with `prefix`, promised at `ballot` until a time."""

    __slots__ = ("ballot", "config", "first", "prefix", "seen", "stage", "until_s", "used")

    def __init__(self, prefix: bytes, first: bytes, until_s: float) -> None:
        self.prefix = prefix
        self.first = first
        self.until_s = until_s
        self.stage = self.config = -1
        self.ballot = b""
        self.seen: QuorumValue | None = None  # None while the answers are awaited
        self.used: set[bytes] = set()

    def granted(self, ballot: bytes, seen: QuorumValue, *, stage: int, config: int) -> None:
        """A majority of the replicas of this config has promised."""
        self.ballot, self.seen, self.stage, self.config = ballot, seen, stage, config

    def stands(self, prefix: bytes, *, stage: int, config: int, now_s: float) -> bool:
        """It is what a writer would prepare, or is about to be."""
        if self.prefix != prefix or now_s >= self.until_s or len(self.used) >= NAMES_MAX:
            return False
        return self.seen is None or (self.stage, self.config) == (stage, config)

    def take(self, name: bytes) -> bool:
        """A new name may be stored at the ballot, now and never again; else it needs a prepare of its own."""
        if self.seen is None or name < self.first or name in self.used:
            return False
        self.used.add(name)
        return True


def after(prefix: bytes) -> bytes:
    """The first name behind all that begin with a prefix (which does not end in byte 255)."""
    return prefix[:-1] + bytes((prefix[-1] + 1,))
