"""Tests that a stalled overwrite or deletion is harmless when it resumes.

The stall may happen at any step.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from core.errors import NotFound
from sim.block.crash import SMALL_TUNING, in_virtual_time
from sim.block.crash_store import CrashObjects
from sim.env import SimEnv
from volume.context import create_context
from volume.contract import BLOCK_BYTES, Fenced, Overtaken
from volume.keys import MemoryKeys
from volume.manager import StoreVolumes

B = BLOCK_BYTES
Operation = Callable[[StoreVolumes, str], Awaitable[Any]]


class StallingObjects(CrashObjects):
    """Object store that blocks one task after `left` requests, until `woken` is set."""

    def __init__(self) -> None:
        super().__init__({}, random.Random(1))
        self.task: asyncio.Task[None] | None = None
        self.left = 0
        self.frozen, self.woken = asyncio.Event(), asyncio.Event()

    async def _pass(self) -> None:
        if asyncio.current_task() is self.task:
            self.left -= 1
            if self.left < 0:
                self.frozen.set()
                await self.woken.wait()

    async def add(self, *args: Any) -> None:
        await self._pass()
        await super().add(*args)

    async def swap(self, *args: Any) -> None:
        await self._pass()
        await super().swap(*args)

    async def find(self, *args: Any) -> Any:
        await self._pass()
        return await super().find(*args)

    async def read_byte_ranges(self, *args: Any) -> Any:
        await self._pass()
        return await super().read_byte_ranges(*args)

    async def remove(self, *args: Any) -> None:
        await self._pass()
        await super().remove(*args)


async def revert(volumes: StoreVolumes, writer: str) -> None:
    await volumes.revert("v", "s", writer)


async def overwrite(volumes: StoreVolumes, writer: str) -> None:
    disk = await volumes.attach("v", "late", writer)
    await disk.write(0, b"l" * 2 * B)
    await disk.close()


async def delete(volumes: StoreVolumes, writer: str) -> None:
    await volumes.delete("v", writer)


async def take_over(volumes: StoreVolumes) -> None:
    """Take the volume over, retrying once if the stalled task had partly taken it."""
    for is_last_attempt in (False, True):
        try:
            writer = (await volumes.describe("v")).writer
            await (await volumes.attach("v", "next attempt", writer)).close()
        except Overtaken:
            assert not is_last_attempt
        else:
            return


async def run_stalled(env: SimEnv, operation: Operation, steps: int) -> bool:
    objects = StallingObjects()
    volumes = StoreVolumes(create_context(env, objects, MemoryKeys(env), SMALL_TUNING))
    await volumes.create("v", 4 * B)
    disk = await volumes.attach("v", "user")
    await disk.write(0, b"a" * B, durable=True)
    await disk.close()
    if operation is revert:
        await volumes.snapshot("v", "s")
    writer = (await volumes.describe("v")).writer
    objects.left = steps
    objects.task = stalled = asyncio.create_task(operation(volumes, writer))  # type: ignore[arg-type]
    waiting = asyncio.create_task(objects.frozen.wait())
    await asyncio.wait((stalled, waiting), return_when=asyncio.FIRST_COMPLETED)
    if not objects.frozen.is_set():
        waiting.cancel()
        return False
    try:
        await take_over(volumes)
    except NotFound:  # The volume is already deleted, and only cleanup remains.
        objects.woken.set()
        await stalled
        return True
    disk = await volumes.attach("v", "user")
    await disk.write(0, b"b" * B, durable=True)
    objects.woken.set()
    (outcome,) = await asyncio.gather(stalled, return_exceptions=True)
    assert outcome is None or isinstance(outcome, (Overtaken, Fenced)), outcome
    await disk.write(B, b"c" * B, durable=True)  # The user's attachment is still the writer.
    assert await disk.read(0, 2 * B) == b"b" * B + b"c" * B
    await disk.close()
    disk = await volumes.attach("v", "user")
    assert await disk.read(0, 2 * B) == b"b" * B + b"c" * B
    return True


def stalls_after(operation: Operation, steps: int) -> bool:
    """Stall `operation` after `steps` requests while a user takes over and writes.

    Return False if it finished without stalling.
    """
    results: list[bool] = []

    async def scenario(env: SimEnv) -> None:
        results.append(await run_stalled(env, operation, steps))

    in_virtual_time(scenario, 1)
    return results[0]


@pytest.mark.parametrize("late", [revert, overwrite, delete])
def test_stalled_operation_cannot_take_a_volume_from_its_user(late: Operation) -> None:
    """The operation stalls before each request in turn, until it completes."""
    steps = 0
    while stalls_after(late, steps):
        steps += 1
    assert steps > 3


def owner_after_concurrent_snapshot(steps: int) -> str:
    """Return the owner after a snapshot is taken `steps` requests into an attach.

    Return "" if the attach finished first.
    """
    results: list[str] = []

    async def scenario(env: SimEnv) -> None:
        objects = StallingObjects()
        volumes = StoreVolumes(create_context(env, objects, MemoryKeys(env), SMALL_TUNING))
        await volumes.create("v", 4 * B)
        await (await volumes.attach("v", "before")).close()
        objects.left = steps
        objects.task = stalled = asyncio.create_task(attach(volumes))
        waiting = asyncio.create_task(objects.frozen.wait())
        await asyncio.wait((stalled, waiting), return_when=asyncio.FIRST_COMPLETED)
        if not objects.frozen.is_set():
            waiting.cancel()
            results.append("")
            return
        await volumes.snapshot("v", "s")
        objects.woken.set()
        await stalled
        results.append((await volumes.describe("v")).owner)

    async def attach(volumes: StoreVolumes) -> None:
        await volumes.attach("v", "user", (await volumes.describe("v")).writer)

    in_virtual_time(scenario, 1)
    return results[0]


def test_concurrent_snapshot_does_not_lose_the_new_owner() -> None:
    """A node that is not the recorded owner would release the volume while its guest uses it."""
    steps = 0
    while (owner := owner_after_concurrent_snapshot(steps)) == "user":
        steps += 1
    assert (owner, steps > 3) == ("", True)
