"""A repository in memory, and backups and restores of simulated clusters."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from core.errors import NotFound
from store.backup.create import RingCopy
from store.backup.packs import Packs, writing
from store.backup.prune import prune
from store.backup.reader import BackupReader
from store.backup.repository import Repository
from store.backup.restore import RingRestore
from store.backup.snapshot import RingSnapshot
from store.record import ListQuery
from tests.unit.store.cloud import A, Cloud, on_cloud

Step = Callable[[], Awaitable[Any]]
Index = sqlite3.Connection | None
KEY, CLOUD_ID = "recovery key", "0" * 16


async def nothing(*_: object) -> None:
    pass


def ignore(*_: object) -> None:
    pass


class MemoryTarget:
    """A `Target`. `before` is awaited with the name of each operation and of its file."""

    def __init__(self) -> None:
        self.stored: dict[str, bytes] = {}
        self.before: Callable[[str, str], Awaitable[None]] = nothing

    async def put(self, name: str, data: bytes) -> None:
        await self.before("put", name)
        self.stored[name] = data

    async def get(self, name: str, start: int = 0, length: int | None = None) -> bytes:
        await self.before("get", name)
        if name not in self.stored:
            raise NotFound("NoSuchKey", name)
        return self.stored[name][start:][:length]

    async def files(self, directory: str) -> AsyncIterator[dict[str, int]]:
        await self.before("list", directory)
        names = [name for name in self.stored if name.startswith(directory)]
        yield {name.removeprefix(directory): len(self.stored[name]) for name in names}

    async def delete(self, name: str) -> None:
        await self.before("delete", name)
        self.stored.pop(name, None)

    def once(self, operation: str, part: str, step: Step) -> None:
        """Run a step before the first matching operation."""

        async def before(current: str, name: str) -> None:
            if current == operation and part in name:
                self.before = nothing
                await step()

        self.before = before


class Writer:
    """A node that writes to the repository through the first proxy, with its own index."""

    def __init__(self, cloud: Cloud, target: MemoryTarget) -> None:
        self._proxy, self._target = cloud.cluster.proxies[0], target
        self._index = sqlite3.connect(":memory:")
        self.sent_bytes = 0

    def __del__(self) -> None:
        self._index.close()

    def packs(self, index: Index = None) -> Packs:
        return Packs(Repository(self._proxy.env, self._target, KEY), index or self._index)

    async def back_up(self, during: Step = nothing, while_paused: Step = nothing) -> str:
        packs, snapshot = self.packs(), RingSnapshot(self._proxy.links)
        await packs.repository.claim(CLOUD_ID)
        await packs.refresh(ignore)
        async with writing(packs) as writer, snapshot.held(while_paused):
            await during()
            manifest = await RingCopy(snapshot, packs, writer, ignore).run(0, ())
        self.sent_bytes = writer.sent_bytes
        await packs.check_present(ignore)
        return await packs.repository.commit(manifest)

    async def prune(self, *expired: str) -> int:
        await (packs := self.packs()).repository.claim(CLOUD_ID)
        return await prune(packs, expired, ignore)

    async def reader(self, name: str, index: Index = None) -> BackupReader:
        await (packs := self.packs(index)).refresh(ignore)
        return BackupReader(packs, await packs.repository.manifest(name))


def on_restored(
    target: MemoryTarget, name: str, check: Callable[[Cloud, list[str]], Any], index: Index = None
) -> Any:
    """Restore a backup on three devices, and await `check` with the names that are damaged."""

    async def scenario(cloud: Cloud) -> Any:
        damaged, node = list[str](), Writer(cloud, target)
        links = cloud.cluster.proxies[0].links
        restore = RingRestore(
            await node.reader(name, index), links, ignore, lambda _, n: damaged.append(n)
        )
        await restore.plan()
        await restore.load()
        await asyncio.sleep(2)  # The cached records of the replaced containers expire.
        return await check(cloud, damaged)

    target.before = nothing
    return on_cloud(scenario, seed=10_000, nodes=3)


async def contents(cloud: Cloud, damaged: list[str]) -> dict[str, bytes | None]:
    """Return the bodies of all objects by name, with None for a damaged one."""
    bodies: dict[str, bytes | None] = dict.fromkeys(damaged)
    for container in (await cloud.store.list_container_records(A, ListQuery())).records:
        for row in (await cloud.store.list_objects(A, container, ListQuery())).rows:
            if row.name not in damaged:
                bodies[row.name] = await cloud.get(row.name, container)
    return bodies
