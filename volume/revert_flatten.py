"""Reverting a volume to a snapshot, and flattening a clone.

Both end with a new base checkpoint that one swap publishes in the state. Until then, the volume is
unchanged.
"""

from __future__ import annotations

from core.errors import NotFound
from volume.checkpointer import Checkpointer
from volume.context import VolumeContext
from volume.disk import LogDisk
from volume.format.log_state import LogState
from volume.format.state import Checkpoint, Revert, VolumeState, next_state
from volume.log_tail import LogEnd
from volume.recovery import RecoveredLog
from volume.state_store import VersionedState
from volume.takeover import close_branch
from volume.unpin import drop_parts


async def revert(
    context: VolumeContext,
    loaded: VersionedState,
    snapshot_id: str,
    owner: str,
    *,
    expected: VersionedState | None = None,
) -> None:
    """Revert a volume's contents to a snapshot, fencing any attachment.

    If `expected` is given, only the writer named in that state may be fenced. PreconditionFailed,
    UnknownOutcome and Overtaken indicate a concurrent change, after which the caller must start
    again.
    """
    state = loaded.state
    pin = state.snapshot(snapshot_id)
    head = await context.recovery.recover(state, state.newest, None)
    end = LogEnd(head.progress.position, head.table)
    closed = await close_branch(context, end, head.progress.size, expected=expected)
    for entry in closed.entries:
        head.progress.apply(entry)
    target = await context.recovery.recover(state, pin.checkpoint, pin.position)
    position = closed.end.position
    ledger, extents = head.progress.ledger, target.progress.map
    ledger.rebase(extents.live_counts(), position)
    extents.dirty = set(extents.leaves)
    progress = LogState(extents, ledger, position, pin.size)
    progress.time_us = context.env.wall_us()
    reverted = RecoveredLog(progress, closed.end.table, {}, 0, [], [])
    base = await Checkpointer(context, state.id, reverted, state.newest).store([], base=True)
    retained = state.checkpoints if state.retention_s else ()
    new_state = next_state(
        state,
        rows=closed.end.table.rows,
        checkpoints=(*retained, base),
        position=position,
        size=pin.size,
        reverts=(*state.reverts, Revert(pin.position, position)),
        flattened=state.flattened if pin.position >= state.flattened else 0,
        owner=owner[:128],
    )
    await context.states.swap(loaded, new_state)
    await drop_parts(context, state, new_state)


async def flatten(context: VolumeContext, volume_id: str, disk: LogDisk) -> None:
    """Make a clone independent by copying all data that it still shares with its parent.

    Then store a checkpoint that references none of the parent's objects.
    """
    await disk.maintenance.stop()
    position = await disk.maintenance.copy_parent_data()
    before = await disk.maintenance.checkpoint(base=True)

    def change(state: VolumeState) -> VolumeState:
        if state.deleted:
            raise NotFound("NoSuchVolume", f"volume {volume_id} has been deleted")
        newest: Checkpoint = state.newest
        return next_state(
            state,
            flattened=position,
            horizon=max(state.horizon, position),
            checkpoints=(newest,),
            history_bytes=0,
        )

    after = await context.states.change(volume_id, change)
    await drop_parts(context, before, after)
