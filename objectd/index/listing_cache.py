"""Cache of encoded listing pages, valid while their range is unchanged. Pure.

A page is valid only for one digest and highest ballot of its range, and every stored record changes
these. Tools list the same names repeatedly, and a repeated listing then costs one lookup.
"""

from __future__ import annotations

from collections import OrderedDict

from core.limits import MIB

BYTES_MAX = 8 * MIB

Version = tuple[bytes, bytes]  # Digest and highest ballot of the range.


class PageCache:
    """An LRU cache of pages with a limit on their total size."""

    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self._pages: OrderedDict[bytes, tuple[Version, bytes]] = OrderedDict()
        self._bytes_max = bytes_max
        self._bytes = 0

    def get(self, key: bytes, version: Version) -> bytes | None:
        """Return the cached page for a call if its range is still at `version`, or None."""
        entry = self._pages.get(key)
        if entry is None:
            return None
        if entry[0] != version:
            self._drop(key)
            return None
        self._pages.move_to_end(key)
        return entry[1]

    def put(self, key: bytes, version: Version, page: bytes) -> None:
        """Cache a page, evicting the least recently used pages if needed."""
        self._drop(key)
        self._pages[key] = (version, page)
        self._bytes += len(key) + len(page)
        while self._bytes > self._bytes_max:
            self._drop(next(iter(self._pages)))

    def _drop(self, key: bytes) -> None:
        entry = self._pages.pop(key, None)
        if entry is not None:
            self._bytes -= len(key) + len(entry[1])
