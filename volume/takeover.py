"""Ending what an earlier attachment writes: an END entry in the first free place of its branch.

From then on nothing of the old branch beyond that place counts, whoever is still writing it: its own entry for the
place is refused. An END counts if no newer checkpoint had already passed its place: otherwise the place was free because
its entry had gone. The caller finds that out by swapping the state.

Whoever may end one writer only, and nobody after it, closes no other branch than the one that the state names. When the log has gone on
(somebody is taking over, or died doing so), he writes that into the state and begins again.
"""

from __future__ import annotations

from typing import NamedTuple

from core.errors import NotFound, PreconditionFailed, UnknownOutcome
from volume.branch import Row, entry_name
from volume.context import VolumeContext
from volume.contract import Overtaken
from volume.entry import END, Entry, encode_footer
from volume.log_tail import LogEnd
from volume.state import changed
from volume.state_store import VersionedState

END_MARK = "end"
BRANCH_ID_BYTES = 8


class Closed(NamedTuple):
    """Entries after the end that was known, the last of them our END; and the row that follows."""

    entries: list[Entry]
    end: LogEnd


def new_branch(site: VolumeContext) -> str:
    """A name nobody has used."""
    return site.env.random_bytes(BRANCH_ID_BYTES).hex()


async def close_branch(
    site: VolumeContext, end: LogEnd, size: int, *, only: VersionedState | None = None
) -> Closed:
    """Close the log after its last entry. Raises NotFound without a volume, Unavailable.

    `only` the writer that this state names: raises Overtaken, PreconditionFailed or UnknownOutcome when there is another.
    """
    if only is not None and end.table.last.branch != only.state.writer:
        await site.states.swap(only, changed(only.state, rows=end.table.rows))
        raise Overtaken(only.state.id)
    branch, table, position = new_branch(site), end.table, end.position
    entries: list[Entry] = []
    if "no-end" in site.tuning.broken:
        row = Row(position + 1, table.last.volume, branch)
        return Closed([], LogEnd(position, table.extended(row)))
    while True:
        row, sequence = table.last, position + 1
        ours = Entry(END, row.branch, sequence, site.env.wall_us(), size, successor=branch)
        there = await _put(site, row, ours)
        entries.append(there)
        position = sequence
        if there.kind != END:
            continue
        table = table.extended(Row(sequence + 1, row.volume, there.successor))
        if there.successor == branch:
            return Closed(entries, LogEnd(position, table))
        if only is not None:
            raise Overtaken(row.volume)


async def _put(site: VolumeContext, row: Row, ours: Entry) -> Entry:
    """Put an END, or learn what is in its place."""
    name = entry_name(row, ours.sequence)
    while True:
        try:
            await site.objects.add(row.volume, name, encode_footer(ours), END_MARK)
            return ours
        except NotFound:
            raise NotFound("NoSuchVolume", f"there is no volume {row.volume}") from None
        except (PreconditionFailed, UnknownOutcome):
            there = await site.recovery.entry(row, ours.sequence)
            if there is not None:
                return there
