"""Journal of the partition tallies that changed since a device was opened. Pure.

Repair uses the journal to skip unchanged partitions. The journal exists only in memory. If it
cannot serve a cursor, the repair agent compares all partitions that hold data.
"""

from __future__ import annotations

from objectd.maintenance_wire import TallyCursor

ENTRIES_MAX = 20_000


class TallyChanges:
    """The latest change of each (policy, partition) pair, in order.

    `opened_us` distinguishes this journal from the journals of earlier openings of the device.
    """

    def __init__(self, opened_us: int) -> None:
        self._opened_us = opened_us
        self._count = 0
        self._forgotten_count = 0
        self._latest: dict[tuple[int, int], int] = {}

    @property
    def cursor(self) -> TallyCursor:
        """The position after the latest change."""
        return self._opened_us, self._count

    def record(self, policy: int, partition: int) -> None:
        """Record a change. For a tally of ranges, `policy` is `maintenance_wire.INDEX`."""
        key = policy, partition
        if self._latest.pop(key, None) is None and len(self._latest) >= ENTRIES_MAX:
            self._latest.clear()
            self._forgotten_count = self._count
        self._count += 1
        self._latest[key] = self._count

    def since(self, cursor: TallyCursor | None) -> list[tuple[int, int]] | None:
        """Return the (policy, partition) pairs changed after `cursor`, or None if unknown."""
        if cursor is None:
            return None
        opened_us, count = cursor
        if opened_us != self._opened_us or not self._forgotten_count <= count <= self._count:
            return None
        changed = []
        for key, number in reversed(self._latest.items()):
            if number <= count:
                break
            changed.append(key)
        return changed
