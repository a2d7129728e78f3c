"""Removal of a pin or of the oldest history, and of the objects that only it kept.

An attachment deletes dead objects at its checkpoints, but an idle or detached volume writes none.
This module deletes them without attaching, so it does not fence a running writer. It follows the
same rules for freeing space as a checkpoint (see docs/internals/volumes-engine.md).
"""

from __future__ import annotations

import logging
from contextlib import suppress

from msgspec.structs import replace

from core.errors import NotFound, PreconditionFailed, RingstackError, UnknownOutcome
from store.concurrent import map_concurrently
from volume.context import VolumeContext
from volume.contract import BLOCK_BYTES
from volume.format.branch import entry_name
from volume.format.space_accounting import RetainedPosition
from volume.format.state import (
    Pin,
    VolumeState,
    next_state,
    parts_of,
    retained_positions,
    without_pin,
)
from volume.history import within_limit
from volume.recovery import RecoveredLog
from volume.state_store import VersionedState

log = logging.getLogger("ringstack.volume")

ATTEMPTS = 3


async def unpin(context: VolumeContext, volume_id: str, kind: str, pin_id: str) -> None:
    """Remove a pin, if it exists, and free the space that it held.

    If the space cannot be freed now, the volume's next checkpoint frees it.

    Raises:
        NotFound: The volume does not exist.
        UnknownOutcome: The volume's state kept changing.
    """
    pin = (await context.states.load(volume_id)).state.pin(kind, pin_id)
    await context.states.change(volume_id, lambda state: without_pin(state, kind, pin_id))
    if pin is None:
        return
    for _ in range(ATTEMPTS):
        try:
            await _delete_released_objects(context, volume_id, pin)
        except (NotFound, PreconditionFailed, UnknownOutcome):
            continue  # Another process changed the state or replaced the checkpoint.
        except RingstackError as error:
            log.warning("could not free the space of %s %s: %s", kind, pin_id, error)
        return


async def _delete_released_objects(context: VolumeContext, volume_id: str, pin: Pin) -> None:
    loaded = await context.states.load(volume_id)
    state = loaded.state
    limit = state.checkpoints[0].position
    if state.deleted or pin.position >= limit:
        return
    recovered = await context.recovery.recover(state, state.newest, state.newest.position)
    ledger, other_pins = recovered.progress.ledger, retained_positions(state)
    # The ledger also lists objects that earlier checkpoints have deleted; skip those.
    skipped = ledger.removable(
        [*other_pins, RetainedPosition(pin.position, pin.checkpoint.position)], limit
    )
    numbers = sorted(set(ledger.removable(other_pins, limit)) - set(skipped))
    if numbers:
        await _publish_and_delete(context, loaded, state, recovered, numbers)


async def limit_history(
    context: VolumeContext, volume_id: str, limit_bytes: int | None
) -> VolumeState:
    """Store the limit of a volume's history, delete the history beyond it, and return the state.

    If a concurrent change prevents the deletion, the next checkpoint or call repeats it.
    """

    def change(state: VolumeState) -> VolumeState:
        is_set = state.history_limit_bytes == limit_bytes
        return state if is_set else next_state(state, history_limit_bytes=limit_bytes)

    state = await context.states.change(volume_id, change)
    if limit_bytes is None or state.history_bytes <= limit_bytes:
        return state
    with suppress(NotFound, PreconditionFailed, UnknownOutcome):
        await _delete_oldest_history(context, volume_id)
    return (await context.states.load(volume_id)).state


async def _delete_oldest_history(context: VolumeContext, volume_id: str) -> None:
    loaded = await context.states.load(volume_id)
    state = loaded.state
    recovered = await context.recovery.recover(state, state.newest, state.newest.position)
    ledger, pins = recovered.progress.ledger, retained_positions(state)
    checkpoints, size = within_limit(state.checkpoints, ledger, state.history_limit_bytes)
    skipped = ledger.removable(pins, state.checkpoints[0].position)
    numbers = sorted(set(ledger.removable(pins, checkpoints[0].position)) - set(skipped))
    shortened = replace(state, checkpoints=checkpoints, history_bytes=size)
    await _publish_and_delete(context, loaded, shortened, recovered, numbers)
    await drop_parts(context, state, shortened)


async def _publish_and_delete(
    context: VolumeContext,
    loaded: VersionedState,
    state: VolumeState,
    recovered: RecoveredLog,
    numbers: list[int],
) -> None:
    """Replace `loaded` with `state` and a horizon that covers some objects, then delete those."""
    ledger = recovered.progress.ledger
    freed_bytes = int(ledger.sizes_of(numbers).sum()) * BLOCK_BYTES
    # The swap fails if a pin was added or the volume was reverted since the state was loaded.
    await context.states.swap(
        loaded,
        next_state(
            state,
            horizon=max([state.horizon, *(ledger.dead_since[number] for number in numbers)]),
            stored_bytes=max(0, state.stored_bytes - freed_bytes),
        ),
    )

    async def delete(number: int) -> None:
        row = recovered.table.row(number)
        await context.objects.remove(row.volume, entry_name(row, number))

    await map_concurrently(numbers, delete, concurrency=context.tuning.remove_concurrency)


async def drop_parts(context: VolumeContext, before: VolumeState, after: VolumeState) -> None:
    """Delete the checkpoint objects that `before` needed and `after` does not."""
    for part in parts_of([before]) - parts_of([after]):
        if part.volume == after.id:
            await context.objects.remove(part.volume, part.name)
