"""Scripted races and failures around the pages of long version histories.

Each history in `HISTORIES` runs with all rules enabled, and again with one rule disabled.
"""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from core.errors import Corrupt, Full
from objectd.device import FULL_RESERVE_BYTES
from sim.run import run_seed
from store import envelope
from store.record import VERSIONS, Draft
from store.register.register_types import NewRecord
from store.repair.throttle import Throttle
from store.sweep.orphans import OrphanSweep
from tests.sim.version_page_histories import (
    HISTORIES,
    REAPED_S,
    K,
    body,
    is_intact,
    once_after,
    page_names,
    put_versions,
)
from tests.unit.store.cloud import A, C, Cloud, object_name, on_cloud


@pytest.mark.parametrize("mutant", sorted(HISTORIES))
def test_history_passes_unless_its_rule_is_disabled(mutant: str) -> None:
    assert on_cloud(HISTORIES[mutant])
    assert not on_cloud(HISTORIES[mutant], broken=frozenset({mutant}))


@pytest.mark.parametrize(
    "count", [1, pytest.param(100, marks=pytest.mark.long)], ids=["few", "many"]
)
def test_invariants_hold_with_tiny_pages(count: int) -> None:
    for seed in range(count):
        outcome = run_seed(seed, paged=True)
        assert not outcome.problem, f"seed {seed}: {outcome.problem}"


def test_reader_retries_when_its_page_is_replaced() -> None:
    async def scenario(cloud: Cloud) -> None:
        ids = list(await put_versions(cloud, 6))
        once_after(
            cloud.store.registers, "read", lambda: cloud.store_of(1).delete_version(K, ids[0])
        )
        assert (await cloud.store.get_object(K, version_id=ids[1])).record.version_id == ids[1]

    on_cloud(scenario)


def test_lost_page_is_reported_and_does_not_block_writes() -> None:
    async def scenario(cloud: Cloud) -> None:
        ids = list(await put_versions(cloud, 3))
        [name] = await page_names(cloud)
        page = K._replace(name=name, space=VERSIONS)
        await cloud.store.records.mutate(page, lambda _: NewRecord(envelope.NIL))
        with pytest.raises(Corrupt):
            await cloud.store.get_object(K, version_id=ids[0])
        for number in range(4):
            await cloud.put("o", body(number))

    on_cloud(scenario)


def test_concurrent_deletes_leave_no_page_or_blob() -> None:
    """Neither the orphan check nor the sweep is needed."""

    async def scenario(cloud: Cloud) -> None:
        ids = list(await put_versions(cloud, 16))
        await asyncio.gather(
            *(cloud.store_of(n % 2).delete_version(K, key) for n, key in enumerate(ids))
        )
        await asyncio.sleep(REAPED_S)
        assert not await page_names(cloud)
        assert not sum(node.device().blob_count for node in cloud.cluster.nodes)

    # With this seed, no retry finds that its earlier attempt took effect. Such a retry deletes no
    # page (`page-outcome-assumed`).
    on_cloud(scenario, seed=7)


def test_sweep_keeps_blobs_that_move_between_pages_and_the_record() -> None:
    """Versions move in both directions before every step of a pass."""

    async def scenario(cloud: Cloud) -> None:
        bodies = await put_versions(cloud, 2)
        sweep = OrphanSweep(cloud.store._cluster, Throttle(1e12))
        call = sweep._call
        added: list[bytes] = []

        async def move_then_call(*arguments: Any) -> Any:
            if added:
                await cloud.store.delete_version(K, added.pop())
            else:
                added.append((await cloud.put("o", b"")).record.version_id)
            return await call(*arguments)

        for _ in range(2):
            await sweep.run_pass()
        sweep._call = move_then_call  # type: ignore[method-assign, assignment]
        assert not (await sweep.run_pass()).problem
        assert await is_intact(cloud, bodies)

    on_cloud(scenario)


def test_version_in_a_page_can_be_deleted_on_a_full_cluster() -> None:
    async def scenario(cloud: Cloud) -> None:
        ids = list(await put_versions(cloud, 8, page_entries=4))
        for number in range(4):
            cloud.fill(number, leave_bytes=FULL_RESERVE_BYTES // 4)
        with pytest.raises(Full):
            await cloud.put("o", body(0))
        for version_id in ids:
            await cloud.store.delete_version(K, version_id)

    on_cloud(scenario)


def test_embedded_history_converts_at_its_next_write() -> None:
    async def scenario(cloud: Cloud) -> None:
        bodies = await put_versions(cloud, 12, page_entries=1000)
        assert not await page_names(cloud)
        cloud.store.pages.page_entries = 2
        await cloud.put("o", body(12))
        assert len(await page_names(cloud)) == 6 + 3 + 1
        assert await is_intact(cloud, bodies)

    on_cloud(scenario)


def test_copy_onto_the_null_version_marks_its_source_as_shared() -> None:
    """Otherwise, deleting the source deletes the blobs of any copy of the null version."""

    async def scenario(cloud: Cloud) -> None:
        [version_id] = await put_versions(cloud, 1)
        await cloud.store.update_container(A, C, {"versioning": "suspended"})
        await cloud.put("o", b"null")
        source = await cloud.store.get_object(K, version_id=version_id)
        null = await cloud.store.copy_object(source, K, Draft("", {}))
        await cloud.store.copy_object(null, object_name("copy"), Draft("", {}))
        for deleted in (b"", version_id):
            await cloud.store.delete_version(K, deleted)
        await asyncio.sleep(REAPED_S)
        assert await cloud.get("copy") == body(0)

    on_cloud(scenario)
