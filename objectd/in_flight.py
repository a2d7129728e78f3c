"""Counting of blobs and fragments whose log writes are in flight."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence


def track_in_flight(
    counter: Counter[bytes], blobs: Sequence[bytes], done: Callable[[OSError | None], None]
) -> Callable[[OSError | None], None]:
    """Increment `counter` for each blob, and return a callback for the end of the write.

    The callback decrements the same entries and then calls `done`.
    """
    counter.update(blobs)

    def written(error: OSError | None) -> None:
        for blob in blobs:
            counter[blob] -= 1
            if not counter[blob]:
                del counter[blob]
        done(error)

    return written
