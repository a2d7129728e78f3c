"""On-disk queue of signed meter batches that have not been acknowledged.

A restarted agent continues its hash chain from these files.

If batches are not accepted for a long time, the oldest are dropped. The gap is then visible in the
chain.
"""

from __future__ import annotations

import errno
import logging
from pathlib import Path

from core.real import make_directory, write_durably
from core.telemetry.batches import digest

log = logging.getLogger("ringstack.compute")

OUTBOX_DIR = "meters"  # Name of the host's outbox directory.
BATCHES_MAX = 1500  # About one day at one batch per minute.
BYTES_MAX = 256 << 20
NUMBER_GLOB = "[0-9]" * 12
DATA_LOSS_ERRNOS = frozenset({errno.ENOENT, errno.EIO})
# The last batch is kept after delivery, because the next batch includes its digest.
SENT_SUFFIX = ".sent"


def last_acknowledged(directory: Path) -> int | None:
    """Return the number of the newest batch in an outbox, if the API has acknowledged it.

    Return None if that batch is still queued or the outbox has never held a batch.
    """
    names = sorted(path.name for path in directory.glob(NUMBER_GLOB + SENT_SUFFIX))
    return int(names[-1].removesuffix(SENT_SUFFIX)) if names else None


class Outbox:
    """The queue of one host's meter batches that the API has not acknowledged.

    If `directory` has no batches, numbering starts at `first`. The caller passes the current Unix
    time in seconds, so that batch numbers keep increasing even if the files are lost.
    """

    def __init__(self, directory: Path, first: int) -> None:
        make_directory(directory)
        self._directory = directory
        self._sizes: dict[int, int] = {}  # Sizes of the queued batches, by number, in order.
        self.number, self.digest = first - 1, b""  # Number and digest of the last batch.
        self._sent_path: Path | None = None
        paths = sorted(directory.glob(NUMBER_GLOB + "*"))
        for path in paths:
            if path.suffix == SENT_SUFFIX:
                self._sent_path = path
            elif not path.suffix:
                self._sizes[int(path.name)] = path.stat().st_size
        if paths:
            self.number = int(paths[-1].name[:12])
            try:
                self.digest = digest(paths[-1].read_bytes())
            except OSError as error:  # The next batch then starts a new chain for this node.
                log.error("could not read the last batch: %s", error)

    def _path(self, number: int) -> Path:
        return self._directory / f"{number:012}"

    def add(self, raw: bytes) -> None:
        """Durably queue a batch of measurements under the next sequence number.

        If the queue then exceeds its limits, the oldest batches are dropped. Raises OSError if the
        batch cannot be written.
        """
        number = self.number + 1
        write_durably(self._path(number), raw)
        self.number, self.digest = number, digest(raw)
        self._sizes[number] = len(raw)
        if self._sent_path is not None:
            self._sent_path.unlink(missing_ok=True)
            self._sent_path = None
        while len(self._sizes) > BATCHES_MAX or sum(self._sizes.values()) > BYTES_MAX:
            oldest = next(iter(self._sizes))
            log.error("the measurement queue is full: batch %d was dropped", oldest)
            self.remove(oldest)

    def oldest(self) -> tuple[int, bytes] | None:
        """Return the number and data of the oldest queued batch, or None.

        A batch that the disk has lost is skipped. Any other OSError is raised.
        """
        for number in list(self._sizes):
            try:
                return number, self._path(number).read_bytes()
            except OSError as error:
                if error.errno not in DATA_LOSS_ERRNOS:
                    raise
                log.error("measurement batch %d was lost: %s", number, error)
                del self._sizes[number]
                self._path(number).unlink(missing_ok=True)
        return None

    def remove(self, number: int) -> None:
        """Remove a batch that was delivered or permanently dropped."""
        if self._sizes.pop(number, None) is None:
            return
        path = self._path(number)
        if number == self.number:
            self._sent_path = path.with_suffix(SENT_SUFFIX)
            path.replace(self._sent_path)
        else:
            path.unlink(missing_ok=True)
