"""Whether batches are what their node has signed, all of them and in their order. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from core.errors import Corrupt
from core.telemetry import batches
from meterd.metrics.times import instant_text


class Finding(NamedTuple):
    """What is wrong with a batch. `number` and `taken_us` are those under which it was kept."""

    number: int
    taken_us: int
    what: str

    def __str__(self) -> str:
        """For people."""
        return f"batch {self.number} of {instant_text(self.taken_us)}: {self.what}"


class Link(NamedTuple):
    """What the next batch has to follow."""

    number: int
    taken_us: int
    digest: bytes  # the beginning is enough where the batch itself was altered


class Chain:
    """That of one host, from any batch on."""

    def __init__(self, host: str) -> None:
        self._host = host
        self.last: Link | None = None
        self.key = b""  # the public one that has signed the last
        self.count = 0

    def add(self, number: int, taken_us: int, short: str, raw: bytes) -> Iterator[Finding]:
        """Look at the next batch; `short` is the beginning of the digest under which it was kept, in hex."""
        self.count += 1
        found = batches.digest(raw)
        try:
            batch, key = batches.read(raw)
        except Corrupt as error:
            yield Finding(number, taken_us, f"altered: {error.message}")
            yield from self._gap(number, taken_us)
            self.last = Link(number, taken_us, bytes.fromhex(short))
            return
        told = batch.host, batch.number, batch.taken_us, found[:8].hex()
        if told != (self._host, number, taken_us, short):
            where = f"batch {batch.number} of {batch.host}"
            yield Finding(number, taken_us, f"altered: {where} stands in its place")
        if self.key and key != self.key:
            yield Finding(number, taken_us, f"signed by another key: {key.hex()}")
        if self.last is not None and batch.previous == b"":
            yield Finding(number, taken_us, "its node begins anew: it had lost what it had signed")
        elif self.last is not None and number != self.last.number + 1:
            yield from self._gap(number, taken_us)
        elif self.last is not None and not batch.previous.startswith(self.last.digest):
            yield Finding(number, taken_us, "altered: it does not follow the one before")
        self.last, self.key = Link(number, taken_us, found), key

    def _gap(self, number: int, taken_us: int) -> Iterator[Finding]:
        """What is missing before a batch, or is there twice."""
        if self.last is None or number == self.last.number + 1:
            return
        if number <= self.last.number:
            yield Finding(number, taken_us, "repeated: there is another one with this number")
            return
        missing = number - self.last.number - 1
        since = instant_text(self.last.taken_us)
        yield Finding(number, taken_us, f"lost: {missing} before it, since {since}")

    def end(self, number: int) -> Iterator[Finding]:
        """Compare with the last that the node itself knows to be kept."""
        if self.last is not None and number > self.last.number:
            missing = number - self.last.number
            yield Finding(self.last.number, self.last.taken_us, f"lost: {missing} after it")
