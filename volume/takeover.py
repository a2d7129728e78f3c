"""Takeover of a log, by writing an END entry in its branch's first free slot.

Entries of the old branch beyond that slot no longer count, and the old writer's own entry for the
slot is rejected.

An END is valid only if no newer checkpoint had already passed its slot. Otherwise the slot was free
only because its entry had been collected. The caller detects this by swapping the state.

A caller that may fence only one specific writer closes only the branch that the state names. If the
log has moved on, because of a concurrent or crashed takeover, the caller records that in the state
and starts again.
"""

from __future__ import annotations

from typing import NamedTuple

from core.errors import NotFound, PreconditionFailed, UnknownOutcome
from volume.context import VolumeContext
from volume.contract import Overtaken
from volume.format.branch import BranchRow, entry_name
from volume.format.entry import END, Entry, encode_footer
from volume.format.state import next_state
from volume.log_tail import LogEnd
from volume.state_store import VersionedState

END_MARK = "end"
BRANCH_ID_BYTES = 8


class ClosedBranch(NamedTuple):
    """Result of closing a branch: the entries up to its END entry, and the new end of the log."""

    entries: list[Entry]
    end: LogEnd


def new_branch(context: VolumeContext) -> str:
    """Return a new random branch ID."""
    return context.env.random_bytes(BRANCH_ID_BYTES).hex()


async def close_branch(
    context: VolumeContext, end: LogEnd, size: int, *, expected: VersionedState | None = None
) -> ClosedBranch:
    """Fence the current writer by storing an END entry after the log's last entry.

    If `expected` is given, only the writer named in that state may be fenced. If there is a later
    writer, the call raises Overtaken, PreconditionFailed or UnknownOutcome.

    Raises:
        NotFound: The volume does not exist.
        Unavailable: The store does not respond.
    """
    if expected is not None and end.table.last.branch != expected.state.writer:
        await context.states.swap(expected, next_state(expected.state, rows=end.table.rows))
        raise Overtaken(expected.state.id)
    return await _append_end_entry(context, end, size, expected)


async def _append_end_entry(
    context: VolumeContext, end: LogEnd, size: int, expected: VersionedState | None
) -> ClosedBranch:
    branch, table, position = new_branch(context), end.table, end.position
    entries: list[Entry] = []
    while True:
        row, sequence = table.last, position + 1
        end_entry = Entry(END, row.branch, sequence, context.env.wall_us(), size, successor=branch)
        stored = await _store_end_entry(context, row, end_entry)
        entries.append(stored)
        position = sequence
        if stored.kind != END:
            continue
        table = table.extended(BranchRow(sequence + 1, row.volume, stored.successor))
        if stored.successor == branch:
            return ClosedBranch(entries, LogEnd(position, table))
        if expected is not None:
            raise Overtaken(row.volume)


async def _store_end_entry(context: VolumeContext, row: BranchRow, end_entry: Entry) -> Entry:
    """Store an END entry, or return the entry that already occupies its slot."""
    name = entry_name(row, end_entry.sequence)
    while True:
        try:
            await context.objects.add(row.volume, name, encode_footer(end_entry), END_MARK)
            return end_entry
        except NotFound:
            raise NotFound("NoSuchVolume", f"there is no volume {row.volume}") from None
        except (PreconditionFailed, UnknownOutcome):
            existing = await context.recovery.entry(row, end_entry.sequence)
            if existing is not None:
                return existing
