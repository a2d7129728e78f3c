"""Storage of volume states, with retrying compare-and-swap updates."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from core.errors import NotFound, PreconditionFailed, UnknownOutcome
from store.log_objects import Objects, VolumeObject
from volume.format.state import VolumeState, decode_state, encode_state

STATE = "state"
TRIES = 40
PAUSE_S = 0.05

Change = Callable[[VolumeState], VolumeState]


class VersionedState(NamedTuple):
    """A state and the tag needed to replace it by compare-and-swap."""

    state: VolumeState
    tag: str


class StateStore:
    """Access to the state record of every volume."""

    def __init__(self, objects: Objects) -> None:
        self._objects = objects

    async def load(self, volume_id: str) -> VersionedState:
        """Load a volume's state.

        Raises:
            NotFound: The volume does not exist (NoSuchVolume).
            Corrupt: The state is invalid.
        """
        try:
            piece = await self._objects.find(volume_id, STATE)
            raw = await _body(self._objects, piece)
        except NotFound:
            raise NotFound("NoSuchVolume", f"there is no volume {volume_id}") from None
        return VersionedState(decode_state(raw), piece.tag)

    async def add(self, state: VolumeState) -> None:
        """Store a volume's first state, or raise PreconditionFailed if it has one."""
        await self._objects.add(state.id, STATE, encode_state(state), STATE)

    async def swap(self, expected: VersionedState, state: VolumeState) -> VersionedState:
        """Replace the state if it still equals `expected`.

        Raises:
            PreconditionFailed: The state has changed.
            UnknownOutcome: The swap may have taken effect.
            NotFound: The volume does not exist.
        """
        try:
            await self._objects.swap(state.id, STATE, encode_state(state), expected.tag)
        except UnknownOutcome:
            current = await self.load(state.id)
            if current.state != state:
                raise
            return current
        return await self.load(state.id)

    async def change(self, volume_id: str, change: Change) -> VolumeState:
        """Apply an idempotent change, retrying on conflict. Its exceptions propagate."""
        for attempt in range(TRIES):
            loaded = await self.load(volume_id)
            new_state = change(loaded.state)
            if new_state is loaded.state:
                return new_state
            try:
                await self._objects.swap(volume_id, STATE, encode_state(new_state), loaded.tag)
                return new_state
            except (PreconditionFailed, UnknownOutcome):
                await asyncio.sleep(PAUSE_S * min(attempt, 10))
            except NotFound:
                raise NotFound("NoSuchVolume", f"there is no volume {volume_id}") from None
        raise UnknownOutcome(
            "Contended", f"could not update volume {volume_id} because of concurrent changes"
        )

    async def remove(self, volume_id: str) -> None:
        """Delete the state, which is the last object of a volume to be deleted."""
        await self._objects.remove(volume_id, STATE)


async def _body(objects: Objects, piece: VolumeObject) -> bytes | memoryview:
    if piece.inline is not None:
        return piece.inline
    return await objects.read(piece, 0, piece.size)
