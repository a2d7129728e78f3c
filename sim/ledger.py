"""Per-writer model of the object contents that a read may return. Pure.

Each name has one writer, which never runs two operations on it concurrently. After a write is
acknowledged, reads must return it. An unacknowledged write stays pending until the cloud has
certainly abandoned it, and reads may or may not return it. Any other result is a violation.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field

ABSENT = 0  # Version number of an object that does not exist.

# (fraction of objects, minimum bytes, maximum bytes). Most objects are small, and a few are larger
# than a stripe.
SIZES = (
    (0.60, 0, 8_000),
    (0.25, 8_000, 40_000),
    (0.13, 40_000, 200_000),
    (0.017, 200_000, 1_500_000),
    (0.003, 4_200_000, 9_000_000),
)


@dataclass(slots=True)
class _PendingWrite:
    """Write with an unknown outcome, which may take effect up to `until`."""

    version: int
    until: float


@dataclass(slots=True)
class Entry:
    """The versions of one object that a read may return: `confirmed` ones and `pending` writes."""

    last_version: int = 0  # Highest version attempted so far.
    confirmed: set[int] = field(default_factory=lambda: {ABSENT})
    pending: list[_PendingWrite] = field(default_factory=list)

    def next_version(self) -> int:
        """Allocate the version number for a new write."""
        self.last_version += 1
        return self.last_version

    def acknowledged(self, version: int, now: float) -> None:
        """Record an acknowledged write. The version is ABSENT for a delete."""
        self._drop_expired(now)
        self.confirmed = {version}

    def unacknowledged(self, version: int, until: float) -> None:
        """Record an unacknowledged write, which may take effect up to `until`."""
        self.pending.append(_PendingWrite(version, until))

    def possible(self) -> set[int]:
        """Return the versions that a read starting now may return."""
        return self.confirmed | {write.version for write in self.pending}

    def fault_ended(self, until: float) -> None:
        """Limit the deadline of all pending writes to `until` after a fault ends."""
        for write in self.pending:
            write.until = min(write.until, until)

    def observe(self, version: int, now: float) -> None:
        """Record that a read returned this version, which must be a possible one."""
        self._drop_expired(now)
        self.confirmed = {version}

    def _drop_expired(self, now: float) -> None:
        """Drop pending writes past their deadline, which have taken effect or never will."""
        self.pending = [write for write in self.pending if write.until > now]


def content(name: str, version: int) -> bytes:
    """Return the deterministic content of one version of an object."""
    tag = f"{name}/{version};".encode()
    digest = hashlib.sha256(tag).digest()
    drawn = int.from_bytes(digest[:7], "big") / 2**56
    minimum, maximum = 0, 0
    for share, lower, upper in SIZES:
        minimum, maximum = lower, upper
        if drawn < share:
            break
        drawn -= share
    size = minimum + int.from_bytes(digest[7:14], "big") % (maximum - minimum + 1)
    return tag + hashlib.shake_128(tag).digest(size)


def version_of(name: str, body: bytes) -> int | None:
    """Return the version that a body matches, or None if it matches no version."""
    tag, separator, _ = body.partition(b";")
    prefix = f"{name}/".encode()
    if not separator or not tag.startswith(prefix) or not tag[len(prefix) :].isdigit():
        return None
    version = int(tag[len(prefix) :])
    return version if body == content(name, version) else None
