"""The branch table, which maps log entries to their volume and branch. Pure.

Sequence numbers continue across takeovers and clones, so a number alone identifies an entry. The
entry belongs to the row with the largest first number at or below it.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from itertools import pairwise

import msgspec

from core.errors import Bug


class BranchRow(msgspec.Struct, array_like=True, frozen=True):
    """The location of a range of log entries: their volume and their branch of the log.

    The range starts at sequence number `first` and ends before the next row's `first`. Each new
    writer of a volume starts a new branch.
    """

    first: int
    volume: str
    branch: str


class BranchTable:
    """The rows of a log's branches, ordered by first sequence number."""

    def __init__(self, rows: Sequence[BranchRow]) -> None:
        self._rows = list(rows)
        self._firsts = [row.first for row in rows]
        if not rows or self._firsts != sorted(set(self._firsts)):
            raise Bug("BadBranches", "the branches of a log are not in order")

    @property
    def rows(self) -> tuple[BranchRow, ...]:
        """All rows, in order."""
        return tuple(self._rows)

    @property
    def last(self) -> BranchRow:
        """The row of the branch on which the log continues."""
        return self._rows[-1]

    def row(self, sequence: int) -> BranchRow:
        """Return the row that contains an entry."""
        at = bisect_right(self._firsts, sequence) - 1
        if at < 0:
            raise Bug("BadBranches", f"entry {sequence} precedes the start of the log")
        return self._rows[at]

    def end_of(self, sequence: int) -> int | None:
        """Return the last sequence number of the branch that contains entry `sequence`.

        Return None for the last branch, which is still open.
        """
        at = bisect_right(self._firsts, sequence)
        return self._firsts[at] - 1 if at < len(self._firsts) else None

    def holds(self, name: str) -> bool:
        """Return True if the named entry is part of the log, on a branch that has been closed.

        The entry must precede the END entry that closed its branch. The result is always False for
        the branch that is still open.
        """
        return any(
            entry_name(row, row.first) <= name < entry_name(row, after.first - 1)
            for row, after in pairwise(self._rows)
        )

    def until(self, position: int) -> tuple[BranchRow, ...]:
        """Return the rows that contain entries up to `position`."""
        return tuple(row for row in self._rows if row.first <= position)

    def extended(self, row: BranchRow) -> BranchTable:
        """Return the table with a new branch appended, replacing an empty last branch."""
        earlier = [existing for existing in self._rows if existing.first < row.first]
        return BranchTable([*earlier, row])


def entry_name(row: BranchRow, sequence: int) -> str:
    """Return the object name of a log entry, relative to its volume."""
    return f"log/{row.branch}/{sequence:012x}"


def branch_prefix(branch: str) -> str:
    """Return the common name prefix of a branch's entries."""
    return f"log/{branch}/"
