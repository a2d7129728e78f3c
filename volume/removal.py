"""Deletion of volumes and, in turn, of deleted parents that no clone needs.

Every step is idempotent, so any process can finish a partial deletion. The order is: fence the
writer, mark the state as deleted, delete the objects, remove the parent's pin, delete the state,
delete the container.
"""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial

from core.errors import Conflict, NotFound, PreconditionFailed, UnknownOutcome
from volume.context import VolumeContext
from volume.contract import Overtaken
from volume.format.state import (
    CLONE,
    SNAPSHOT,
    Pin,
    VolumeState,
    needs_parent,
    next_state,
    without_pin,
)
from volume.log_tail import find_end
from volume.state_store import STATE
from volume.takeover import close_branch
from volume.unpin import unpin

PAGE = 1000
TRIES = 40
UNFINISHED_S = 3600  # Age at which an incomplete clone is abandoned.


async def delete(context: VolumeContext, volume_id: str, after: str = "") -> None:
    """Delete a volume, and purge it unless clones still need it.

    Raises:
        NotFound: The volume does not exist.
        Conflict: The volume has snapshots (HasSnapshots).
        Overtaken: Another writer has opened the volume since the writer named by `after`.
    """
    for _ in range(TRIES):
        loaded = await context.states.load(volume_id)
        if loaded.state.deleted:
            break
        loaded.state.check_writer(after)
        _check_no_snapshots(loaded.state)
        end = await find_end(context, loaded.state)
        try:
            expected = loaded if after else None
            closed = await close_branch(context, end, loaded.state.size, expected=expected)
            rows, position = closed.end.table.rows, closed.end.position
            await context.states.swap(
                loaded, next_state(loaded.state, deleted=True, rows=rows, position=position)
            )
            break
        except (PreconditionFailed, UnknownOutcome, Overtaken):
            continue
    else:
        raise UnknownOutcome(
            "Contended", f"could not delete volume {volume_id} because of concurrent changes"
        )
    await purge(context, volume_id)


def _check_no_snapshots(state: VolumeState) -> None:
    if any(pin.kind == SNAPSHOT for pin in state.pins):
        raise Conflict("HasSnapshots", f"volume {state.id} has snapshots")


async def purge(context: VolumeContext, volume_id: str) -> None:
    """Remove the data of a deleted volume that no clone needs, and unpin its parent."""
    try:
        state = (await context.states.load(volume_id)).state
    except NotFound:
        with contextlib.suppress(NotFound):
            await _delete_container(context, volume_id)
        return
    if not state.deleted or await clones_of(context, state):
        return
    await _delete_objects(context, volume_id, keep=STATE)
    if state.key_id:
        await context.keys.release(state.key_id, volume_id)
    if state.parent is not None:
        await _unpin_parent(context, state.parent, volume_id)
    await context.states.remove(volume_id)
    await _delete_container(context, volume_id)


async def clones_of(context: VolumeContext, state: VolumeState) -> list[Pin]:
    """Return the pins of clones that need this volume, and remove abandoned pins.

    A pin is abandoned if its clone still does not exist after UNFINISHED_S.

    A slow clone operation may race with the removal. It stores the clone's state and then checks
    the pin, while this function removes the pin and then checks for the clone's state. At least one
    of the two therefore detects the race.
    """
    needed = []
    overdue_us = context.env.wall_us() - UNFINISHED_S * 1_000_000
    for pin in state.pins:
        if pin.kind != CLONE:
            continue
        if pin.created_us < overdue_us and not await _is_clone(context, pin.id, state.id):
            await context.states.change(state.id, partial(without_pin, kind=CLONE, pin_id=pin.id))
            if not await _is_clone(context, pin.id, state.id):
                continue
            await context.states.change(state.id, partial(_with_clone, pin=pin))
        needed.append(pin)
    return needed


def _with_clone(state: VolumeState, pin: Pin) -> VolumeState:
    is_pinned = state.pin(pin.kind, pin.id) is not None
    return state if is_pinned else next_state(state, pins=(*state.pins, pin))


async def confirm_clone(context: VolumeContext, volume_id: str, parent: str) -> None:
    """Delete a new clone if its parent dropped the pin during creation.

    Raises:
        NotFound: The parent dropped the pin (NoSuchVolume).
    """
    try:
        pin = (await context.states.load(parent)).state.pin(CLONE, volume_id)
    except NotFound:
        pin = None
    if pin is None and needs_parent((await context.states.load(volume_id)).state):
        await delete(context, volume_id)
        raise NotFound("NoSuchVolume", f"volume {parent} has been deleted")


async def _is_clone(context: VolumeContext, volume_id: str, parent: str) -> bool:
    try:
        return (await context.states.load(volume_id)).state.parent == parent
    except NotFound:
        return False


async def _delete_objects(context: VolumeContext, volume_id: str, *, keep: str = "") -> None:
    """Delete all of a volume's objects except the one named `keep`."""
    limit = asyncio.Semaphore(context.tuning.remove_concurrency)

    async def remove_object(name: str) -> None:
        async with limit:
            await context.objects.remove(volume_id, name)

    after = ""
    while True:
        names = await context.objects.names(volume_id, "", after, PAGE)
        await asyncio.gather(*(remove_object(name) for name in names if name != keep))
        if len(names) < PAGE:
            return
        after = names[-1]


async def _delete_container(context: VolumeContext, volume_id: str) -> None:
    """Delete the container, first removing objects that a fenced writer still added."""
    for attempt in range(TRIES):
        try:
            await context.objects.drop(volume_id)
            return
        except Conflict:
            await _delete_objects(context, volume_id)
            await asyncio.sleep(0.01 * attempt)
    raise UnknownOutcome(
        "NotEmpty",
        f"could not purge volume {volume_id} because objects are still being written to it",
    )


async def _unpin_parent(context: VolumeContext, parent: str, clone: str) -> None:
    """Remove a clone's pin from its parent, and purge the parent if possible."""
    try:
        await unpin(context, parent, CLONE, clone)
    except NotFound:
        return
    await purge(context, parent)
    with contextlib.suppress(NotFound):
        await release_parent(context, parent)


async def release_parent(context: VolumeContext, volume_id: str) -> None:
    """Release a flattened volume's parent, once no earlier position needs it."""
    state = (await context.states.load(volume_id)).state
    if state.parent is None or needs_parent(state) or state.deleted:
        return
    await _unpin_parent(context, state.parent, volume_id)
    await context.states.change(volume_id, _without_parent)


def _without_parent(state: VolumeState) -> VolumeState:
    return state if state.parent is None else next_state(state, parent=None)
