"""Tests of the work that statistics and listings cause, counted in calls and rows."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from core.ballot import pack_ballot
from objectd.device import Device
from objectd.index import listing
from store.record import OBJECTS, ListQuery
from store.register import ranges
from store.register.register_types import NewRecord
from store.repair.throttle import Throttle
from store.sweep.tombstones import TombstoneSweep
from tests.support.prefill import TOMBSTONE, small_object, write_registers
from tests.unit.store.cloud import A, C, Cloud, on_cloud

ROWS = ranges.MERGE_ROWS + 100


async def fill(cloud: Cloud, entries: dict[str, NewRecord], replicas: slice = slice(3)) -> None:
    """Write entries to some replicas of the container's range, dated now."""
    cluster = cloud.store._cluster
    range_id = (await cloud.store._containers.read(A, C)).range_id(OBJECTS)
    targets, _, config = cluster.index_replicas(range_id)
    devices: list[Device] = [cloud.cluster.nodes[t.device].device() for t in targets[replicas]]
    ballot = pack_ballot(0, cluster.env.wall_us(), 1, config)
    await write_registers(devices, range_id, entries, ballot)


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Count the calls of the methods that read statistics or rows."""
    counts: Counter[str] = Counter()

    def count_calls(name: str) -> None:
        original = getattr(ranges.Ranges, name)

        def counted(*arguments):
            counts[name] += 1
            return original(*arguments)

        monkeypatch.setattr(ranges.Ranges, name, counted)

    count_calls("_fetch_stats")
    count_calls("pages_to_merge")
    return counts


def test_large_range_is_counted_row_by_row_only_when_quiet(calls: Counter[str]) -> None:
    async def scenario(cloud: Cloud) -> None:
        await fill(cloud, {f"{number:05d}": small_object() for number in range(ROWS)})
        # Each replica lacks different writes, all of which a majority holds.
        await fill(cloud, {"x": small_object()}, slice(0, 2))
        await fill(cloud, {"y1": small_object(), "y2": small_object()}, slice(1, 3))
        await fill(cloud, {f"z{number}": small_object() for number in range(4)}, slice(0, 3, 2))
        calls.clear()
        assert (await cloud.store.count_container(A, C))[2:] == (ROWS + 5, ROWS + 5)
        assert calls == {"_fetch_stats": 1}
        await asyncio.sleep(ranges.QUIET_US / 1e6 + 1)
        assert (await cloud.store.count_container(A, C))[2:] == (ROWS + 7, ROWS + 7)

    on_cloud(scenario)


def test_statistics_are_fetched_in_batches(
    calls: Counter[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ranges, "STATS_BATCH", 2)

    async def scenario(cloud: Cloud) -> None:
        await cloud.store.create_container(A, "z", policy=None, change={})
        await cloud.put("o", b"123", "z")
        page = await cloud.store.list_containers(A, ListQuery())
        assert [row.info.bytes_used for row in page.rows if row.info] == [0, 0, 3]
        assert calls["_fetch_stats"] == 2

    on_cloud(scenario)


def test_container_records_are_listed_without_statistics(calls: Counter[str]) -> None:
    async def scenario(cloud: Cloud) -> None:
        page = await cloud.store.list_container_records(A, ListQuery())
        assert list(page.records) == ["coded", C]
        assert not calls["_fetch_stats"]

    on_cloud(scenario)


def test_one_cleanup_pass_removes_the_cost_of_a_mass_deletion(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    scan, scanned = listing._scan_in_name_order, list[bytes]()

    def recording_scan(*arguments, **options):
        for name, value in scan(*arguments, **options):
            scanned.append(name)
            yield name, value

    monkeypatch.setattr(listing, "_scan_in_name_order", recording_scan)

    async def scanned_names(cloud: Cloud) -> int:
        scanned.clear()
        page = await cloud.store.list_objects(A, C, ListQuery(limit=10))
        assert page.rows[0].name == "kept00"
        return len(set(scanned))

    async def scenario(cloud: Cloud) -> None:
        await fill(cloud, {f"gone{number}": TOMBSTONE for number in range(ROWS)})
        await fill(cloud, {f"kept{number:02d}": small_object() for number in range(20)})
        assert await scanned_names(cloud) == ROWS + 11
        sweep = TombstoneSweep(cloud.store._cluster, Throttle(), older_than_us=0)
        assert await sweep.run_pass() == (ROWS, True)
        assert await scanned_names(cloud) == 11

    on_cloud(scenario)
