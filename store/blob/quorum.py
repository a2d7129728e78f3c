"""Decision logic of a blob write: which device receives which piece. Pure.

Each of the `width` pieces (replicas or fragments) goes to its primary device first. If a device
fails, is full or is too slow, the piece goes to the next handoff. The write is done when `needed`
pieces are durable.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Generic, NamedTuple, TypeVar

D = TypeVar("D")


class Send(NamedTuple, Generic[D]):
    """An instruction to send piece number `piece` to `device`."""

    piece: int
    device: D


class BlobWrite(Generic[D]):
    """State of one blob write, which succeeds once `needed` pieces are stored."""

    def __init__(self, primaries: tuple[D, ...], handoffs: Iterator[D], needed: int) -> None:
        self._primaries = primaries
        self._handoffs = handoffs
        self._needed = needed
        self._stored: set[int] = set()
        self._in_flight: dict[int, int] = dict.fromkeys(range(len(primaries)), 1)
        self.full = False

    def start(self) -> list[Send[D]]:
        """Return the initial sends: every piece to its primary device."""
        return [Send(piece, device) for piece, device in enumerate(self._primaries)]

    def stored(self, piece: int) -> None:
        """Record that a device has the piece on stable storage."""
        self._in_flight[piece] -= 1
        self._stored.add(piece)

    def failed(self, piece: int, *, full: bool = False) -> Send[D] | None:
        """Record that a device rejected the piece, and return the next send, if any."""
        self._in_flight[piece] -= 1
        self.full = self.full or full
        return None if piece in self._stored else self._next(piece)

    def slow(self, piece: int) -> Send[D] | None:
        """Return an additional send for a piece whose device is slow, if one is needed."""
        return None if piece in self._stored or self.done else self._next(piece)

    def skip_to_handoff(self, piece: int) -> Send[D] | None:
        """Skip a device and return the send to the next handoff, if there is one."""
        device = next(self._handoffs, None)
        return None if device is None else Send(piece, device)

    def _next(self, piece: int) -> Send[D] | None:
        device = next(self._handoffs, None)
        if device is None:
            return None
        self._in_flight[piece] += 1
        return Send(piece, device)

    @property
    def done(self) -> bool:
        """Whether enough pieces are durable."""
        return len(self._stored) >= self._needed

    @property
    def needs_last_piece(self) -> bool:
        """Whether one more durable piece would complete the write."""
        return len(self._stored) + 1 == self._needed

    @property
    def cannot_succeed(self) -> bool:
        """Whether the write must fail even if all pending sends succeed."""
        possible = self._stored | {piece for piece, count in self._in_flight.items() if count}
        return len(possible) < self._needed
