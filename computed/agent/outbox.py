"""Signed batches that nobody has acknowledged yet, oldest first, as files: an agent that begins anew goes on with its chain.

When nobody takes them for long, the oldest go; the chain tells that they are missing.
"""

from __future__ import annotations

import errno
import logging
from pathlib import Path

from core.real import make_directory, write_durably
from core.telemetry.batches import digest

log = logging.getLogger("ringstack.compute")

METERS = "meters"  # the directory of a host's own
BATCHES_MAX = 1500  # a day of minutes
BYTES_MAX = 256 << 20
NUMBER = "[0-9]" * 12
LOST = frozenset({errno.ENOENT, errno.EIO})
SENT = ".sent"  # the last one stays when it was taken: the next names its digest


def last_taken(directory: Path) -> int | None:
    """The number of the last batch of a host, if it was acknowledged."""
    names = sorted(one.name for one in directory.glob(NUMBER + SENT))
    return int(names[-1].removesuffix(SENT)) if names else None


class Outbox:
    """Of one host. `first`: the number that the first batch of all gets: the time in seconds, so that numbers only grow, whatever is lost."""

    def __init__(self, directory: Path, first: int) -> None:
        make_directory(directory)
        self._directory = directory
        self._bytes: dict[int, int] = {}  # sizes of those that wait, by number, in order
        self.number, self.digest = first - 1, b""  # of the last one
        self._sent: Path | None = None
        names = sorted(directory.glob(NUMBER + "*"))
        for path in names:
            if path.suffix == SENT:
                self._sent = path
            elif not path.suffix:
                self._bytes[int(path.name)] = path.stat().st_size
        if names:
            self.number = int(names[-1].name[:12])
            try:
                self.digest = digest(names[-1].read_bytes())
            except OSError as error:  # the next one says that its node begins anew
                log.error("the last batch cannot be read any more: %s", error)

    def _path(self, number: int) -> Path:
        return self._directory / f"{number:012}"

    def add(self, raw: bytes) -> None:
        """Keep the batch with the next number. Raises OSError."""
        number = self.number + 1
        write_durably(self._path(number), raw)
        self.number, self.digest = number, digest(raw)
        self._bytes[number] = len(raw)
        if self._sent is not None:
            self._sent.unlink(missing_ok=True)
            self._sent = None
        while len(self._bytes) > BATCHES_MAX or sum(self._bytes.values()) > BYTES_MAX:
            oldest = next(iter(self._bytes))
            log.error("nobody takes what is measured: batch %d is dropped", oldest)
            self.take_out(oldest)

    def first(self) -> tuple[int, bytes] | None:
        """The oldest that waits, with its number. One that its disk has lost keeps no others waiting. Raises OSError."""
        for number in list(self._bytes):
            try:
                return number, self._path(number).read_bytes()
            except OSError as error:
                if error.errno not in LOST:
                    raise
                log.error("batch %d is lost: %s", number, error)
                del self._bytes[number]
                self._path(number).unlink(missing_ok=True)
        return None

    def take_out(self, number: int) -> None:
        """It was taken, or nobody will ever take it."""
        if self._bytes.pop(number, None) is None:
            return
        path = self._path(number)
        if number == self.number:
            self._sent = path.with_suffix(SENT)
            path.replace(self._sent)
        else:
            path.unlink(missing_ok=True)
