"""Search for the end of a log with few reads and without its data.

An entry is sent only after the entry one window earlier is committed. If entry m exists, all
entries up to m - window therefore exist. The search doubles and then halves its step, and ends with
a short linear scan.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from core.errors import Corrupt, NotFound
from volume.context import VolumeContext
from volume.format.branch import BranchRow, BranchTable, entry_name
from volume.format.entry import END
from volume.format.state import VolumeState
from volume.recovery import NO_CONTAINER


class LogEnd(NamedTuple):
    """The sequence number of a log's last committed entry, and the log's branch table.

    The table may include branches that the volume's state does not record yet.
    """

    position: int
    table: BranchTable


async def find_end(context: VolumeContext, state: VolumeState) -> LogEnd:
    """Find the end of a volume's log.

    The result is valid if the state has not changed meanwhile.

    Raises:
        NotFound: The volume does not exist.
    """
    table = BranchTable(state.rows)
    low = max(state.newest.position, state.position, table.last.first - 1)
    window = context.tuning.window
    while True:
        row = table.last
        low = await _near_end(context, row, low)
        entries = await asyncio.gather(
            *(
                context.recovery.entry(row, number)
                for number in range(low + 1, low + 1 + 3 * window)
            )
        )
        for entry in entries:
            if entry is None:
                return LogEnd(low, table)
            low = entry.sequence
            if entry.kind == END:
                table = table.extended(BranchRow(low + 1, state.id, entry.successor))
                break


async def _near_end(context: VolumeContext, row: BranchRow, low: int) -> int:
    """Return the number of a committed entry near the log's end, searching up from `low`.

    The distance to the end is at most a few times `tuning.window`, the limit on entries in flight.
    """
    window = context.tuning.window
    step = 2 * window
    while await _exists(context, row, low + step):
        low += step - window
        step *= 2
    while step > 4 * window:
        half = step // 2
        if await _exists(context, row, low + half):
            low += half - window
            step -= half - window
        else:
            step = half
    return low


async def _exists(context: VolumeContext, row: BranchRow, sequence: int) -> bool:
    try:
        await context.objects.find(row.volume, entry_name(row, sequence))
    except NotFound as error:
        if error.code == NO_CONTAINER:
            raise
        return False
    except Corrupt:
        return True
    return True
