"""An object store that fails the requests of a volume."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Any

from core.errors import UnknownOutcome
from sim.block.crash import SMALL_TUNING, in_virtual_time
from sim.block.crash_store import CrashObjects
from sim.env import SimEnv
from store.log_objects import VolumeObject
from volume.context import create_context
from volume.contract import BLOCK_BYTES
from volume.keys import MemoryKeys
from volume.manager import StoreVolumes

B = BLOCK_BYTES


class FaultyObjects(CrashObjects):
    """Object store that raises `error`, if set, when adding names that match `concerns`."""

    def __init__(self) -> None:
        super().__init__({}, random.Random(1))
        self.error: Exception | None = None
        self.concerns: Callable[[str], bool] = lambda name: name.startswith("log/")
        self.reads = 0
        self.read_s = 0.0

    async def add(
        self,
        volume: str,
        name: str,
        body: bytes,
        mark: str,
        stored: Callable[[], None] | None = None,
    ) -> None:
        if self.error is not None and self.concerns(name):
            if isinstance(self.error, UnknownOutcome):
                await super().add(volume, name, body, mark)
                self.error, error = None, self.error
                raise error
            raise self.error
        await super().add(volume, name, body, mark, stored)

    def local_reader(self, piece: VolumeObject) -> None:
        """Return None, as if the store were on other machines."""
        del piece

    async def read(self, piece: VolumeObject, start: int, length: int) -> bytes | memoryview:
        self.reads += 1
        await asyncio.sleep(self.read_s)
        return await super().read(piece, start, length)


def run_on_faulty_store(
    scenario: Callable[[FaultyObjects, StoreVolumes], Awaitable[None]], **tuning: Any
) -> None:
    objects = FaultyObjects()

    async def run(env: SimEnv) -> None:
        volumes = StoreVolumes(
            create_context(env, objects, MemoryKeys(env), SMALL_TUNING._replace(**tuning))
        )
        await volumes.create("v", 64 * B)
        await scenario(objects, volumes)

    in_virtual_time(run, 1)
