"""Scripted histories for the rules that only merges have. `test_split` has the shared rules."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable

import pytest

from core.errors import NotFound
from store import envelope
from store.pending_changes import ChangeList, PendingChange
from store.record import OBJECTS
from store.register.register_types import NewRecord
from store.split.splitter import Splitter
from tests.sim.merge_histories import HISTORIES, History, ranges_of
from tests.sim.split_histories import around, fill, merge
from tests.unit.store.cloud import A, C, Cloud, object_name, on_cloud


@pytest.mark.parametrize(("mutant", "history"), HISTORIES)
def test_history_is_correct_only_with_the_rule(mutant: str, history: History) -> None:
    assert on_cloud(history)
    assert not on_cloud(history, broken=frozenset({mutant}))


def test_merge_keeps_the_pending_change_of_a_deleted_name() -> None:
    async def scenario(cloud: Cloud) -> None:
        await fill(cloud, merge)
        changes = ChangeList(1, (PendingChange(1, 1, 1, "consumer", "destination", b"deleted"),))
        deletion = NewRecord(envelope.NIL, changes=changes)
        await cloud.store.records.mutate(object_name("z"), lambda _: deletion)
        assert await merge(cloud)
        register = (await cloud.store._containers.read(A, C)).register(b"z", OBJECTS)
        assert (await cloud.store.registers.read(register)).changes == changes

    on_cloud(scenario)


def test_dead_splitter_blocks_other_merges_only_briefly() -> None:
    async def scenario(cloud: Cloud) -> None:
        await fill(cloud, merge)
        cloud.as_proxy(0, lambda: merge(cloud, before=asyncio.Event().wait))
        await asyncio.sleep(2)
        parents = await ranges_of(cloud)
        cloud.cluster.proxies[0].kill()
        survivor = cloud.store_of(1)
        assert not await survivor.splitter.merge(A, C, parents)
        await asyncio.sleep(10)
        assert await survivor.splitter.merge(A, C, parents)
        assert await cloud.get("z", store=survivor) == b"old"

    on_cloud(scenario)


def test_container_is_deleted_during_a_merge() -> None:
    async def scenario(cloud: Cloud) -> None:
        await fill(cloud, merge)
        for name in ("a", "b", "z"):
            await cloud.store.delete_object(object_name(name))

        def delete() -> Awaitable[None]:
            return cloud.store_of(1).delete_container(A, C)

        with around(Splitter, "_let_writes_settle", before=delete):
            assert not await merge(cloud)
        with pytest.raises(NotFound):
            await cloud.put("z", b"lost")

    on_cloud(scenario)
