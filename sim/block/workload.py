"""Random volume workload for `sim.block.crash`.

It includes writes, flushes, snapshots, clones and takeovers.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence

import numpy as np

from core.errors import Conflict, RingstackError, UnknownOutcome
from sim.block.model import (
    MAY_EXIST,
    MUST_EXIST,
    MUST_NOT_EXIST,
    AllowedStates,
    Content,
    Expected,
    VolumeModel,
    block_data,
    content_of,
)
from volume.contract import BLOCK_BYTES, Disk, Fenced
from volume.disk import LogDisk
from volume.manager import StoreVolumes

BLOCKS = 48
VOLUMES_MAX = 5
STEPS = (
    ("write", 30),
    ("zero", 6),
    ("flush", 10),
    ("snapshot", 4),
    ("drop", 3),
    ("clone", 2),
    ("take_over", 4),
    ("group", 2),
    ("revert", 1),
    ("flatten", 1),
    ("delete", 1),
    ("collect", 1),
    ("pause", 3),
)
# Step weights that favour creating and removing dependencies between volumes.
CLONE_HEAVY_STEPS = (
    ("write", 12),
    ("zero", 4),
    ("flush", 4),
    ("snapshot", 4),
    ("drop", 4),
    ("clone", 4),
    ("take_over", 1),
    ("revert", 3),
    ("flatten", 3),
    ("delete", 3),
    ("collect", 2),
    ("pause", 1),
)


class Workload:
    """Single client that operates on all volumes.

    `violations` collects the violations that it observes directly. `kinds` lists the steps with
    their weights.
    """

    def __init__(self, seed: int, kinds: Sequence[tuple[str, int]] = STEPS) -> None:
        self._step_weights = kinds
        self.volumes: StoreVolumes | None = None
        self._rng = random.Random(seed)
        self._models: dict[str, VolumeModel] = {}
        self._disks: dict[str, LogDisk] = {}
        self._snapshots: dict[tuple[str, str], AllowedStates] = {}
        self._number = 0
        self.violations: list[str] = []
        self.counts: dict[str, int] = {}
        self.flush_log: list[
            tuple[int, str, Content]
        ] = []  # (write number, volume, content) of each completed flush.

    def expected(self) -> Expected:
        """Return the states that a crash may leave now."""
        return Expected(
            {name: model.allowed() for name, model in self._models.items()},
            dict(self._snapshots),
        )

    def _volumes(self) -> StoreVolumes:
        assert self.volumes is not None
        return self.volumes

    async def _retry(self, call: Callable[[], Awaitable[object]]) -> None:
        """Retry an operation until its outcome is known. All volume operations are idempotent."""
        while True:
            try:
                await call()
                return
            except UnknownOutcome:
                await asyncio.sleep(0.01)

    async def _attach(self, name: str, owner: str) -> LogDisk:
        while True:
            try:
                return await self._volumes().attach(name, owner)
            except UnknownOutcome:
                await asyncio.sleep(0.01)

    async def run(self, steps: int) -> None:
        """Run `steps` random steps, tolerating the expected injected errors."""
        for name in ("a", "b"):
            await self._create(name)
        names = [name for name, weight in self._step_weights for _ in range(weight)]
        for _ in range(steps):
            step = self._rng.choice(names)
            self.counts[step] = self.counts.get(step, 0) + 1
            await getattr(self, f"_{step}")(self._rng.choice(sorted(self._disks)))
        for name in sorted(self._disks):
            await self._flush(name)
            await self._compare(name)

    async def _create(self, name: str) -> None:
        self._models[name] = VolumeModel(np.zeros(BLOCKS, np.uint64))
        await self._retry(lambda: self._volumes().create(name, BLOCKS * BLOCK_BYTES))
        self._models[name].exists = MUST_EXIST
        self._disks[name] = await self._attach(name, "workload")

    # -- Reads and writes -------------------------------------------------------------------------

    def _random_extent(self) -> tuple[int, int]:
        block = self._rng.randrange(BLOCKS)
        return block, min(BLOCKS - block, self._rng.choice([1, 1, 2, 3, 5, 6]))

    async def _write(self, name: str) -> None:
        block, count = self._random_extent()
        self._number += 1
        self._models[name].record_write(block, count, self._number)
        data = block_data(self._number, count)
        durable = self._rng.random() < 0.1
        await self._disks[name].write(block * BLOCK_BYTES, data, durable=durable)
        if durable:
            self._record_flush(name, self._models[name].issued)

    async def _zero(self, name: str) -> None:
        block, count = self._random_extent()
        self._models[name].record_write(block, count, 0)
        await self._disks[name].zero(block * BLOCK_BYTES, count * BLOCK_BYTES)

    def _record_flush(self, name: str, issued: int) -> None:
        model = self._models[name]
        model.flushed = issued
        self.flush_log.append((self._number, name, model.history[issued]))

    async def _flush(self, name: str) -> None:
        issued = self._models[name].issued
        await self._disks[name].flush()
        self._record_flush(name, issued)

    async def _pause(self, name: str) -> None:
        """Sleep long enough for buffered writes to flush and for background upkeep to run."""
        del name
        await asyncio.sleep(self._rng.choice([0.01, 0.05, 0.5]))

    async def _compare(self, name: str) -> None:
        content = await self._content(self._disks[name])
        if content is None or not np.array_equal(content, self._models[name].content):
            self.violations.append(f"volume {name} does not return the data that was written")

    @staticmethod
    async def _content(disk: Disk) -> Content | None:
        return content_of(bytes(await disk.read(0, disk.size)))

    # -- Snapshots and clones ---------------------------------------------------------------------

    async def _snapshot(self, name: str) -> None:
        model = self._models[name]
        await self._flush(name)
        self._number += 1
        key = (name, f"s{self._number}")
        at = model.issued
        self._snapshots[key] = AllowedStates(MAY_EXIST, model.history, at, at)
        await self._retry(lambda: self._volumes().snapshot(*key))
        self._snapshots[key] = AllowedStates(MUST_EXIST, model.history, at, at)

    def _snapshots_of(self, name: str) -> list[tuple[str, str]]:
        """Return the volume's snapshots that definitely exist."""
        return [
            k
            for k, allowed in self._snapshots.items()
            if k[0] == name and allowed.exists == MUST_EXIST
        ]

    async def _drop(self, name: str) -> None:
        keys = self._snapshots_of(name)
        if keys:
            await self._drop_snapshot(self._rng.choice(keys))

    async def _drop_snapshot(self, key: tuple[str, str]) -> None:
        self._snapshots[key] = self._snapshots[key]._replace(exists=MAY_EXIST)
        await self._retry(lambda: self._volumes().drop_snapshot(*key))
        self._snapshots[key] = self._snapshots[key]._replace(exists=MUST_NOT_EXIST)

    async def _clone(self, name: str) -> None:
        keys = self._snapshots_of(name)
        if not keys or len(self._disks) >= VOLUMES_MAX:
            return
        key = self._rng.choice(keys)
        self._number += 1
        clone = f"c{self._number}"
        source = self._snapshots[key]
        self._models[clone] = VolumeModel(source.history[source.low])
        await self._retry(lambda: self._volumes().clone(clone, *key))
        self._models[clone].exists = MUST_EXIST
        self._disks[clone] = await self._attach(clone, "workload")
        await self._compare(clone)

    async def _group(self, name: str) -> None:
        """Take a group snapshot of two volumes while writing to them in turn."""
        others = [other for other in sorted(self._disks) if other != name]
        if not others:
            return
        pair = (name, self._rng.choice(others))
        self._number += 1
        keys = [(member, f"g{self._number}") for member in pair]
        before = [self._models[member].flushed for member in pair]
        models = [self._models[member] for member in pair]
        for key, model, low in zip(keys, models, before, strict=True):
            self._snapshots[key] = AllowedStates(MAY_EXIST, model.history, low, 1 << 30)
        first_flush = len(self.flush_log)
        snapshot_task = asyncio.get_running_loop().create_task(self._volumes().snapshot_group(keys))
        while not snapshot_task.done() and self._rng.random() < 0.9:
            member = self._rng.choice(pair)
            await self._write(member)
            await self._flush(member)
        try:
            await snapshot_task
        except UnknownOutcome:
            for key in keys:
                await self._drop_snapshot(key)
            return
        contents = [
            await self._fix_snapshot_content(key, model)
            for key, model in zip(keys, models, strict=True)
        ]
        self._check_cut(pair, contents, self.flush_log[first_flush:])

    async def _fix_snapshot_content(self, key: tuple[str, str], model: VolumeModel) -> Content:
        """Read and check a snapshot for the first time, and expect that content from now on."""
        view = await self._volumes().view(key[0], snapshot_id=key[1])
        content = await self._content(view)
        await view.close()
        allowed = self._snapshots[key]._replace(high=model.issued)
        violation = "is torn" if content is None else allowed.violation(content)
        if violation or content is None:
            self.violations.append(f"snapshot {key} {violation}")
            content = model.content
        self._snapshots[key] = AllowedStates(MUST_EXIST, [content], 0, 0)
        return content

    def _check_cut(
        self,
        pair: tuple[str, ...],
        contents: list[Content],
        flushes: list[tuple[int, str, Content]],
    ) -> None:
        """Check that the volumes of a group snapshot are consistent with each other.

        If any volume's snapshot contains a write, the group must also contain all writes that were
        flushed to either volume before that write was issued.
        """
        newest = max(int(content.max()) for content in contents)
        for number, name, content in flushes:
            if name in pair and number < newest:
                member_content = contents[pair.index(name)]
                if int(member_content.max()) < int(content.max()):
                    self.violations.append(
                        f"the group snapshot of {pair} contains write {newest} but not write "
                        f"{number}"
                    )

    # -- Attachments ------------------------------------------------------------------------------

    async def _take_over(self, name: str) -> None:
        """Attach a volume again while the old attachment is still writing.

        Unflushed writes of the old attachment may be lost.
        """
        old, model = self._disks[name], self._models[name]
        old_writer = asyncio.get_running_loop().create_task(self._write_as_old_owner(name))
        disk = await self._attach(name, "another")
        await old_writer
        await self._adopt(name, disk, model)
        if await self._stale_write_succeeds(old):
            self.violations.append(f"a superseded attachment of {name} flushed successfully")

    async def _adopt(self, name: str, disk: LogDisk, model: VolumeModel) -> None:
        self._disks[name] = disk
        content = await self._content(disk)
        violation = "is torn" if content is None else model.reset_to(content)
        if violation:
            self.violations.append(f"after a takeover, volume {name} {violation}")

    async def _write_as_old_owner(self, name: str) -> None:
        """Keep writing through the old attachment during a takeover."""
        try:
            for _ in range(self._rng.randrange(6)):
                await self._write(name)
                if self._rng.random() < 0.5:
                    await self._flush(name)
        except Fenced:
            return

    @staticmethod
    async def _stale_write_succeeds(disk: LogDisk) -> bool:
        """Write through a superseded attachment and return True if a flush succeeds."""
        try:
            data = block_data(1 << 40, 1)
            await disk.write(0, data)
            await disk.flush()
        except Fenced:
            disk.abandon()
            return False
        return True

    async def _revert(self, name: str) -> None:
        keys = self._snapshots_of(name)
        if not keys:
            return
        key = self._rng.choice(keys)
        await self._disks.pop(name).close()
        model, snapshot = self._models[name], self._snapshots[key]
        model.flushed = model.issued
        model.record_replacement(snapshot.history[snapshot.low])
        await self._retry(lambda: self._volumes().revert(*key))
        model.flushed = model.issued
        self._disks[name] = await self._attach(name, "workload")
        await self._compare(name)

    async def _flatten(self, name: str) -> None:
        await self._disks.pop(name).close()
        self._models[name].flushed = self._models[name].issued
        await self._retry(lambda: self._volumes().flatten(name))
        self._disks[name] = await self._attach(name, "workload")
        await self._compare(name)

    async def _collect(self, name: str) -> None:
        await self._disks.pop(name).close()
        self._models[name].flushed = self._models[name].issued
        await self._retry(lambda: self._volumes().collect(name))
        self._disks[name] = await self._attach(name, "workload")
        await self._compare(name)

    async def _delete(self, name: str) -> None:
        if len(self._disks) < 3:
            return
        for key in self._snapshots_of(name):
            await self._drop_snapshot(key)
        disk = self._disks.pop(name)
        self._models[name].exists = MAY_EXIST
        try:
            await self._retry(lambda: self._volumes().delete(name))
        except Conflict as error:
            self.violations.append(f"volume {name} cannot be deleted: {error}")
        self._models[name].exists = MUST_NOT_EXIST
        disk.abandon()


async def run_workload(workload: Workload, steps: int) -> None:
    """Run the workload and record any RingstackError as a violation."""
    try:
        await workload.run(steps)
    except RingstackError as error:
        workload.violations.append(
            f"the workload failed: {type(error).__name__} {error.code}: {error}"
        )
