"""Verification that a node's batches are authentic, complete and in order. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from core.errors import Corrupt
from core.telemetry import batches
from core.timestamps import format_with_offset


class Finding(NamedTuple):
    """Problem with a batch, identified by its stored `number` and `taken_us`."""

    number: int
    taken_us: int
    problem: str

    def __str__(self) -> str:
        return f"batch {self.number} of {format_with_offset(self.taken_us)}: {self.problem}"


class Link(NamedTuple):
    """The chain's latest batch, which the next batch must refer to."""

    number: int
    taken_us: int
    digest: bytes  # Only a prefix if the batch itself was altered.


class Chain:
    """Verifier of one host's chain of batches, which can start at any batch."""

    def __init__(self, host: str) -> None:
        self._host = host
        self.last: Link | None = None
        self.key = b""  # Public key that signed the latest batch.
        self.count = 0

    def add(self, number: int, taken_us: int, digest_prefix: str, raw: bytes) -> Iterator[Finding]:
        """Verify the next batch and yield its problems.

        `digest_prefix` is the hex digest prefix under which it was stored.
        """
        self.count += 1
        actual_digest = batches.digest(raw)
        try:
            batch, key = batches.read(raw)
        except Corrupt as error:
            yield Finding(number, taken_us, f"altered: {error.message}")
            yield from self._gap(number, taken_us)
            self.last = Link(number, taken_us, bytes.fromhex(digest_prefix))
            return
        claimed = batch.host, batch.number, batch.taken_us, actual_digest[:8].hex()
        if claimed != (self._host, number, taken_us, digest_prefix):
            label = f"batch {batch.number} of {batch.host}"
            yield Finding(number, taken_us, f"altered: found {label} at this position")
        if self.key and key != self.key:
            yield Finding(number, taken_us, f"signed by another key: {key.hex()}")
        if self.last is not None and batch.previous == b"":
            yield Finding(number, taken_us, "chain restarted: the node lost its signing state")
        elif self.last is not None and number != self.last.number + 1:
            yield from self._gap(number, taken_us)
        elif self.last is not None and not batch.previous.startswith(self.last.digest):
            yield Finding(number, taken_us, "altered: does not link to the previous batch")
        self.last, self.key = Link(number, taken_us, actual_digest), key

    def _gap(self, number: int, taken_us: int) -> Iterator[Finding]:
        """Yield a finding if batches are missing before this one or its number repeats."""
        if self.last is None or number == self.last.number + 1:
            return
        if number <= self.last.number:
            yield Finding(number, taken_us, "repeated: another batch has the same number")
            return
        missing = number - self.last.number - 1
        since = format_with_offset(self.last.taken_us)
        yield Finding(number, taken_us, f"lost: {missing} before it, since {since}")

    def end(self, number: int) -> Iterator[Finding]:
        """Yield a finding if the chain ends before the node's last acknowledged batch."""
        if self.last is not None and number > self.last.number:
            missing = number - self.last.number
            yield Finding(self.last.number, self.last.taken_us, f"lost: {missing} after it")
