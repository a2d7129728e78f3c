"""Volume operations with a fault, or a competing operation, at each of their store calls."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import itertools
import random
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from core.errors import (
    Conflict,
    NotFound,
    PreconditionFailed,
    RingstackError,
    Unavailable,
    UnknownOutcome,
)
from sim.block.crash import SMALL_TUNING
from sim.block.crash_store import Change, CrashObjects, StoreState
from store.log_objects import VolumeObject
from tests.support.virtual_time import World, run
from volume import group_snapshot, removal
from volume.context import create_context
from volume.contract import BLOCK_BYTES, Fenced
from volume.keys import StoreKeys
from volume.manager import StoreVolumes

SIZE = 6 * BLOCK_BYTES
OLD, NEW, ZEROS = b"o" * SIZE, b"n" * SIZE, bytes(SIZE)
Operation = Callable[[StoreVolumes], Awaitable[object]]
Contents = dict[str, bytes]  # By "volume" or "volume@snapshot".
BEFORE: Contents = {"v": NEW, "v@s": OLD, "clone": OLD}


async def overwrite(volumes: StoreVolumes, name: str = "v", data: bytes = NEW) -> None:
    disk = await volumes.attach(name, "writer")
    try:
        await disk.write(0, data, durable=True)
        await disk.close()
    finally:
        disk.abandon()


async def delete(volumes: StoreVolumes) -> None:
    with contextlib.suppress(NotFound):  # An earlier attempt has deleted the volume.
        await volumes.delete("clone")


async def rewrite(volumes: StoreVolumes) -> None:
    """Keep the contents of "v", but replace its log entries and its checkpoint."""
    await overwrite(volumes)
    await volumes.collect("v")


OPERATIONS: dict[str, tuple[Operation, Contents]] = {
    "create": (lambda v: v.create("new", SIZE, encrypted=True), BEFORE | {"new": ZEROS}),
    "clone": (lambda v: v.clone("new", "v", "s"), BEFORE | {"new": OLD}),
    "snapshot": (lambda v: v.snapshot("v", "t"), BEFORE | {"v@t": NEW}),
    "group": (
        lambda v: v.snapshot_group([("clone", "t"), ("v", "t")]),
        BEFORE | {"v@t": NEW, "clone@t": OLD},
    ),
    "drop": (lambda v: v.drop_snapshot("v", "s"), {"v": NEW, "clone": OLD}),
    "revert": (lambda v: v.revert("v", "s"), BEFORE | {"v": OLD}),
    "flatten": (lambda v: v.flatten("clone"), BEFORE),
    "write": (overwrite, BEFORE),
    "delete": (delete, {"v": NEW, "v@s": OLD}),
}


class InterruptedObjects(CrashObjects):
    """A store that calls `interrupt` once, at step number `steps_left`.

    Each lookup of an existing object is a step, and so are the start and the end of each change.
    """

    steps_left = -1
    interrupt: Callable[[bool], Awaitable[object]]  # The argument is True during a change.

    async def _step(self, *, changing: bool) -> None:
        self.steps_left -= 1
        if self.steps_left == 0:
            await self.interrupt(changing)

    async def _perform(self, change: Change, stored: Callable[[], None] | None = None) -> None:
        await self._step(changing=True)
        await super()._perform(change)
        await self._step(changing=True)

    async def find(self, volume: str, name: str) -> VolumeObject:
        if name in self.world.get(volume, ()):
            await self._step(changing=False)
        return await super().find(volume, name)


class Store:
    """An encrypted volume with a snapshot and a clone, from which each run starts."""

    def __init__(self, keys: Path) -> None:
        self._keys = keys
        self._initial: StoreState = {}
        self._initial = run(self._populate, seed=2)

    def open(self, world: World) -> tuple[InterruptedObjects, StoreVolumes]:
        env, objects = world.env(), InterruptedObjects(copy.copy(self._initial), random.Random(1))
        keys = StoreKeys(env, objects, self._keys)
        return objects, StoreVolumes(create_context(env, objects, keys, SMALL_TUNING))

    async def _populate(self, world: World) -> StoreState:
        objects, volumes = self.open(world)
        await volumes.create("v", SIZE, encrypted=True)
        await overwrite(volumes, data=OLD)
        await volumes.snapshot("v", "s")
        await volumes.clone("clone", "v", "s")
        await rewrite(volumes)
        return objects.world


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Store:
    return Store(tmp_path_factory.mktemp("volume") / "keys")


async def contents_of(volumes: StoreVolumes) -> Contents:
    contents = {}
    for info in await volumes.list_all():
        for snapshot in (None, *(snapshot.id for snapshot in info.snapshots)):
            view = await volumes.view(info.id, snapshot_id=snapshot)
            name = f"{info.id}@{snapshot}" if snapshot else info.id
            contents[name] = bytes(await view.read(0, SIZE))
    return contents


def interrupt_each_step(
    store: Store, operation: Operation, rival: Operation | None, expected: Contents
) -> None:
    """Run `rival`, or inject a store error, at each step. Repeat the operation if it fails."""
    permitted_error = Fenced if rival else Unavailable

    async def is_interrupted(step: int, world: World) -> bool:
        async def interrupt(changing: bool) -> None:
            if rival is None:
                raise (UnknownOutcome if changing else Unavailable)("Injected")
            await rival(volumes)

        objects, volumes = store.open(world)
        objects.steps_left, objects.interrupt = step, interrupt
        try:
            await operation(volumes)
        except permitted_error:
            await operation(volumes)
        await asyncio.sleep(10)
        steps_left, objects.steps_left = objects.steps_left, -1
        assert await contents_of(volumes) == expected, f"step {step}"
        assert "clone" in expected or not objects.world.get("clone"), f"step {step}"
        return steps_left <= 0

    assert next(step for step in itertools.count(1) if not run(partial(is_interrupted, step))) > 2


@pytest.mark.parametrize("name", OPERATIONS)
def test_operation_can_be_repeated_after_a_lost_request_or_reply(store: Store, name: str) -> None:
    operation, expected = OPERATIONS[name]
    interrupt_each_step(store, operation, None, expected)


@pytest.mark.parametrize("name", ["create", "clone", "snapshot", "delete"])
def test_operation_tolerates_a_concurrent_retry_of_itself(store: Store, name: str) -> None:
    operation, expected = OPERATIONS[name]
    interrupt_each_step(store, operation, operation, expected)


@pytest.mark.parametrize("name", ["snapshot", "group", "drop", "write"])
def test_operation_tolerates_a_takeover_that_replaces_the_log(store: Store, name: str) -> None:
    operation, expected = OPERATIONS[name]
    interrupt_each_step(store, operation, rewrite, expected)


def test_writer_cannot_revive_a_deleted_volume(store: Store) -> None:
    async def write_and_delete(volumes: StoreVolumes) -> None:
        with contextlib.suppress(NotFound):
            await volumes.limit_history("clone", SIZE)
            await overwrite(volumes, "clone")
        await delete(volumes)

    interrupt_each_step(store, write_and_delete, delete, OPERATIONS["delete"][1])


@pytest.mark.parametrize(
    ("name", "method", "error"),
    [
        ("drop", "swap", PreconditionFailed),
        ("group", "swap", PreconditionFailed),
        ("delete", "swap", PreconditionFailed),
        ("delete", "drop", Conflict),
    ],
)
def test_operation_gives_up_under_endless_contention_and_can_be_repeated(
    store: Store, name: str, method: str, error: type[RingstackError]
) -> None:
    operation, expected = OPERATIONS[name]

    async def work(world: World) -> None:
        objects, volumes = store.open(world)
        with (
            mock.patch.object(objects, method, side_effect=error("Injected")),
            pytest.raises(UnknownOutcome),
        ):
            await operation(volumes)
        await operation(volumes)
        assert await contents_of(volumes) == expected

    run(work)


def test_group_snapshot_gives_up_while_a_member_is_written(store: Store) -> None:
    operation, expected = OPERATIONS["group"]

    async def work(world: World) -> None:
        _, volumes = store.open(world)
        disk, observe = await volumes.attach("v", "writer"), group_snapshot._observe

        async def write_and_observe(*arguments: Any) -> object:
            await disk.write(0, NEW, durable=True)
            return await observe(*arguments)

        with (
            mock.patch.object(group_snapshot, "_observe", write_and_observe),
            pytest.raises(UnknownOutcome, match="concurrent writes"),
        ):
            await operation(volumes)
        await disk.close()
        assert await contents_of(volumes) == BEFORE
        for _ in range(2):
            await operation(volumes)
            assert await contents_of(volumes) == expected

    run(work)


def test_pin_is_restored_if_its_slow_clone_appears_during_the_removal(store: Store) -> None:
    async def work(world: World) -> None:
        _, volumes = store.open(world)
        context = volumes._context
        await asyncio.sleep(removal.UNFINISHED_S + 100)
        before = (await context.states.load("v")).state
        with mock.patch.object(removal, "_is_clone", side_effect=[False, True]):
            assert [pin.id for pin in await removal.clones_of(context, before)] == ["clone"]
        assert (await context.states.load("v")).state.pins == before.pins

    run(work)


@pytest.mark.parametrize("durable", [False, True])
def test_partial_write_keeps_a_write_that_overtakes_its_read(store: Store, durable: bool) -> None:
    async def work(world: World) -> None:
        _, volumes = store.open(world)
        disk = await volumes.attach("v", "writer")
        read = disk._writer.read

        async def overtaken_read(block: int, count: int) -> bytes:
            del disk._writer.read
            stale = bytes(await read(block, count))
            await disk.write(0, OLD[:BLOCK_BYTES], durable=durable)
            await asyncio.sleep(5 * durable)  # The block leaves the write buffer.
            return stale

        disk._writer.read = overtaken_read
        await disk.write(1, b"x")
        assert bytes(await disk.read(0, 3)) == b"oxo"
        await disk.close()

    run(work)
