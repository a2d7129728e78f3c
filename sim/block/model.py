"""Reference model of the volume contents that a crash may leave.

A volume's content is an array with one number per block, which identifies the write that stored it
(0 means zeros). The history lists the content after each write. A crash may leave any entry from
the last completed flush onwards. A snapshot's content is fixed by its first read and must never
change.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from volume.contract import BLOCK_BYTES

Content = NDArray[np.uint64]
WORDS = BLOCK_BYTES // 8
MUST_EXIST, MAY_EXIST, MUST_NOT_EXIST = "must", "may", "not"


class AllowedStates(NamedTuple):
    """Allowed states of a volume or snapshot at one point: existence and contents."""

    exists: str
    history: list[Content]
    low: int
    high: int

    def violation(self, actual: Content | None) -> str | None:
        """Return a description of the violation, or None if the content is allowed."""
        if actual is None:
            return "is missing" if self.exists == MUST_EXIST else None
        if self.exists == MUST_NOT_EXIST:
            return "exists but must not"
        for content in self.history[self.low : self.high + 1]:
            if np.array_equal(content, actual):
                return None
        return f"matches none of the {self.high + 1 - self.low} allowed states"


class Expected(NamedTuple):
    """Allowed states of all volumes and snapshots at one point.

    Snapshots are keyed by (volume, snapshot).
    """

    volumes: dict[str, AllowedStates]
    snapshots: dict[tuple[str, str], AllowedStates]


class VolumeModel:
    """Expected write history of one volume."""

    def __init__(self, content: Content) -> None:
        self.history = [content]
        self.flushed = 0
        self.exists = MAY_EXIST

    @property
    def content(self) -> Content:
        """Content after all issued writes."""
        return self.history[-1]

    @property
    def issued(self) -> int:
        """Index of the latest write."""
        return len(self.history) - 1

    def allowed(self) -> AllowedStates:
        """Return the states that a crash may leave now."""
        return AllowedStates(self.exists, self.history, self.flushed, self.issued)

    def record_write(self, block: int, count: int, number: int) -> None:
        """Record a write that is about to be issued. A `number` of 0 zeroes the blocks."""
        content = self.content.copy()
        content[block : block + count] = number
        self.history.append(content)

    def record_replacement(self, content: Content) -> None:
        """Record that the whole content is about to be replaced."""
        self.history.append(content)

    def reset_to(self, actual: Content) -> str | None:
        """Restart the history from `actual`, the content that a new attachment read.

        Writes that `actual` does not contain count as lost. Return a violation message if the old
        history did not allow `actual`, or else None.
        """
        violation = self.allowed().violation(actual)
        self.history = [actual]
        self.flushed = 0
        return violation


def block_data(number: int, count: int) -> bytes:
    """Return `count` blocks filled with a write's number."""
    return number.to_bytes(8, "little") * (WORDS * count)


def content_of(data: bytes) -> Content | None:
    """Decode bytes into per-block write numbers, or None if a block mixes writes."""
    words = np.frombuffer(data, "<u8").reshape(-1, WORDS)
    if not bool((words == words[:, :1]).all()):
        return None
    return words[:, 0].astype(np.uint64)
