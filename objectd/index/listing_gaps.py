"""Cache of the name intervals in which a listing found no visible row. Pure.

Tombstones and delete markers stay in the index, and a scan has to skip them one at a time. A scan
records each long run of them as a *gap*, and later scans seek past the gap. A write of a visible
row cuts the gap at its name, so a gap never hides a row.
"""

from __future__ import annotations

import bisect
from operator import itemgetter

RANGES_MAX = 256
GAPS_MAX = 64  # Per range and kind of listing.

Gap = tuple[bytes, bytes]  # The names with low <= name < high.

_low, _high = itemgetter(0), itemgetter(1)


class ListingGaps:
    """The gaps of one device, in memory only."""

    def __init__(self) -> None:
        # Sorted and disjoint, by range ID and by the flags that make a row visible.
        self._gaps: dict[bytes, dict[int, list[Gap]]] = {}

    def add(self, range_id: bytes, visible_flags: int, gap: Gap) -> Gap:
        """Record that no row in `gap` has one of `visible_flags`.

        Return the gap joined with the known gaps that it overlaps or touches.
        """
        by_flags = self._gaps[range_id] = self._gaps.pop(range_id, {})
        if len(self._gaps) > RANGES_MAX:
            del self._gaps[next(iter(self._gaps))]  # The least recently listed range.
        gaps = by_flags.setdefault(visible_flags, [])
        low, high = gap
        first = bisect.bisect_left(gaps, low, key=_high)
        end = bisect.bisect_right(gaps, high, key=_low)
        if first < end:
            gap = min(low, gaps[first][0]), max(high, gaps[end - 1][1])
        gaps[first:end] = [gap]
        del gaps[GAPS_MAX:]  # Most listings start at the lowest names.
        return gap

    def cut(self, range_id: bytes, name: bytes, flags: int) -> None:
        """Remove `name` from the gaps of the listings that show a row with these flags."""
        if range_id not in self._gaps:
            return
        for visible_flags, gaps in self._gaps[range_id].items():
            position = bisect.bisect_right(gaps, name, key=_high)
            if flags & visible_flags and position < len(gaps) and gaps[position][0] <= name:
                low, high = gaps[position]
                parts = (low, name), (name + b"\0", high)
                gaps[position : position + 1] = [part for part in parts if part[0] < part[1]]
                del gaps[GAPS_MAX:]

    def clear(self) -> None:
        """Drop all gaps, because the index has changed in another way than by writes."""
        self._gaps.clear()
