"""Consistent snapshots of several volumes at one instant.

All log ends are read twice. If none has moved, there was an instant at which every volume was at
that position, and exactly these positions are pinned. Any pin that exists is therefore correct. A
set left incomplete by a crash is removed and created again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from core.errors import Conflict, UnknownOutcome
from volume.context import VolumeContext
from volume.format.state import SNAPSHOT, Pin, VolumeState, next_state, with_pin, without_pin
from volume.log_tail import LogEnd, find_end

TRIES = 40

Load = Callable[[str], Awaitable[VolumeState]]


class Member(NamedTuple):
    """A volume and the ID of its snapshot."""

    volume: str
    snapshot: str


class _Observation(NamedTuple):
    state: VolumeState
    end: LogEnd


async def snapshot_group_pins(
    context: VolumeContext, members: Sequence[Member], load: Load
) -> list[Pin]:
    """Snapshot all members at one instant and return their pins in order.

    Raises:
        UnknownOutcome: Continuous writes leave no such instant. Hold the writers and retry.
    """
    for _ in range(TRIES):
        pins = [(await load(member.volume)).pin(SNAPSHOT, member.snapshot) for member in members]
        if all(pins):
            return [pin for pin in pins if pin is not None]
        for member, pin in zip(members, pins, strict=True):
            if pin is not None:
                await _unpin(context, member)
        before = [await _observe(context, member, load) for member in members]
        after = [await _observe(context, member, load) for member in members]
        if [observation.end.position for observation in before] != [
            observation.end.position for observation in after
        ]:
            continue
        try:
            return [
                await _pin(context, member, observation)
                for member, observation in zip(members, after, strict=True)
            ]
        except Conflict:
            continue
    raise UnknownOutcome(
        "Contended", "the group snapshot failed because of concurrent writes to its volumes"
    )


async def _observe(context: VolumeContext, member: Member, load: Load) -> _Observation:
    state = await load(member.volume)
    return _Observation(state, await find_end(context, state))


async def _unpin(context: VolumeContext, member: Member) -> None:
    await context.states.change(
        member.volume, lambda state: without_pin(state, SNAPSHOT, member.snapshot)
    )


async def _pin(context: VolumeContext, member: Member, observation: _Observation) -> Pin:
    """Create one volume's snapshot at the end-of-log position recorded in `observation`.

    Raises:
        Conflict: The volume's state has changed, so the position may not be readable (Passed).
    """
    old, end = observation
    now_us = context.env.wall_us()

    def change(state: VolumeState) -> VolumeState:
        existing = state.pin(SNAPSHOT, member.snapshot)
        if existing is not None and existing.position == end.position:
            return state
        same = (state.newest, state.horizon, state.rows) == (old.newest, old.horizon, old.rows)
        if existing is not None or not same or state.deleted:
            raise Conflict("Passed", f"volume {member.volume} changed during the group snapshot")
        pin = Pin(SNAPSHOT, member.snapshot, end.position, state.size, now_us, state.newest)
        return next_state(with_pin(state, pin), rows=end.table.rows)

    return (await context.states.change(member.volume, change)).snapshot(member.snapshot)
