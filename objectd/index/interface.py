"""The index interface of a device: an ordered byte-string map derived from the log.

`LmdbIndex` and `MemoryIndex` implement it, as verified by `tests/contract/test_index.py`. Reads see
a write immediately, and the write survives a crash after the next `commit`. Commits are atomic.

A failed commit, for example on a full disk, rolls back all writes since the previous one, also for
reads. The caller then replays them from the log. The key layout is in `objectd/index/rows.py`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol

FORMAT = 7  # Version of the key and value layout. An index with another version is rebuilt.

BAD_ROW = "BadRow"  # Error code for an index that differs from the data written to it.
LOST_LOG = "LostLog"  # Error code for an index with records that the log has lost.
REBUILD_CODES = frozenset({BAD_ROW, LOST_LOG})


class Index(Protocol):
    """An ordered map with atomic commits."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        ...

    def put(self, key: bytes, value: bytes) -> None:
        """Set the value of a key, which must be 1 to 511 bytes long."""
        ...

    def delete(self, key: bytes) -> None:
        """Delete a key if it exists."""
        ...

    def scan(
        self, start: bytes, end: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs with start <= key < end, in key order or reversed.

        Do not write while iterating.
        """
        ...

    def commit(self) -> None:
        """Commit all writes so far.

        Raises:
            OSError: The commit failed, and the index reverted to the previous commit.
        """
        ...

    def distrust(self) -> None:
        """Mark the index as corrupt, so that the next start rebuilds it."""
        ...

    def mark_stable(self) -> None:
        """Record that the process has run stably with this index. May raise OSError."""
        ...

    def close(self, *, clean: bool) -> None:
        """Close the index and discard uncommitted writes.

        If `clean` is true, sync it so that it survives a power loss.
        """
        ...
