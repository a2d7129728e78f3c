"""Mutants of the volume engine, which the crash test must detect."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from sim.injection import Patch, Patches, returning
from volume import maintenance, takeover
from volume.context import VolumeContext
from volume.format.branch import BranchRow
from volume.format.state import Checkpoint
from volume.log import Log, Ticket
from volume.log_tail import LogEnd

Original = Callable[..., Any]


def _commit_when_sent(original: Original, log: Log, ticket: Ticket) -> None:
    original(log, ticket)
    assert ticket.entry is not None
    ticket.commit(ticket.entry.sequence)


async def _remove_before_publishing(
    original: Original, task: maintenance.Maintenance, new: Checkpoint
) -> Any:
    now_us = task._context.env.wall_us()
    confirmed_us = task._clock.read_us(now_us, asyncio.get_running_loop().time())
    state = (await task._context.states.load(task._row.volume)).state
    _, free, _ = task._with_checkpoint(state, new, task._progress.size, now_us, confirmed_us)
    await task._remove(free)
    return await original(task, new)


async def _branch_without_end_entry(
    _original: Original, context: VolumeContext, end: LogEnd, *_rest: object
) -> takeover.ClosedBranch:
    row = BranchRow(end.position + 1, end.table.last.volume, takeover.new_branch(context))
    return takeover.ClosedBranch([], LogEnd(end.position, end.table.extended(row)))


PATCHES: Patches = {
    "early-flush": [Patch(Log, "_send", _commit_when_sent)],
    "early-removal": [
        Patch(maintenance.Maintenance, "_publish_checkpoint", _remove_before_publishing)
    ],
    "no-end": [Patch(takeover, "_append_end_entry", _branch_without_end_entry)],
    "no-pins": [Patch(maintenance, "retained_positions", returning([]))],
}
