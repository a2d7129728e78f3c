"""Tests of fsck on sharded containers, and of the means by which it bounds its memory."""

from __future__ import annotations

import contextlib
import tracemalloc
from pathlib import Path

import pytest

from core.ballot import pack_ballot
from core.errors import Unavailable
from objectd import wire
from objectd.index import rows
from objectd.maintenance.verify import verify_device
from objectd.maintenance_wire import BlobRow
from ringstack.fsck import scratch_index
from ringstack.fsck.findings import FINDINGS_PER_KIND_MAX
from ringstack.fsck.ledger import Ledger
from ringstack.fsck.scratch_index import MemoryBudget, ScratchIndex
from ringstack.fsck.survey import PAGE_SIZE
from store import names
from store.record import Extent, ObjectName, ObjectRecord
from store.register.register_types import NewRecord
from store.repair.throttle import Throttle
from store.sweep.orphans import OrphanSweep
from tests.support.local_cluster import LocalCluster
from tests.support.prefill import small_object, write_registers
from tests.unit.ringstack.fsck.fsck_cluster import (
    ACCOUNT,
    check,
    device,
    extent_of,
    on_cluster,
    range_of,
)
from tests.unit.store.repair.replicas import repair


async def write(
    cluster: LocalCluster, range_id: bytes, entries: dict[str, NewRecord], replicas: int = 3
) -> None:
    """Write entries directly to the first `replicas` replicas of a range."""
    targets, _, config = cluster.cluster.index_replicas(range_id)
    devices = [device(cluster, target.device) for target in targets[:replicas]]
    ballot = pack_ballot(0, cluster.env.wall_us(), 1, config)
    await write_registers(devices, range_id, entries, ballot)


async def split(cluster: LocalCluster) -> None:
    parent = await range_of(cluster, "plain")
    assert await cluster.store.splitter.split(ACCOUNT, "plain", parent, 2)


def test_deletion_after_two_sweeps_leaves_no_orphan(tmp_path: Path) -> None:
    """The blob is old, but both passes found it referenced."""

    async def scenario(cluster: LocalCluster) -> None:
        for _ in range(2):
            await OrphanSweep(cluster.cluster, Throttle(1e12)).run_pass()
        await cluster.store.delete_object(ObjectName(ACCOUNT, "plain", "large0"))
        report = await check(cluster)
        assert report.clean, report.findings
        assert report.notes == ["1 blobs are not referenced yet, or await the next sweep"]

    on_cluster(tmp_path, scenario)


def test_disagreements_are_found_across_pages(tmp_path: Path) -> None:
    async def scenario(cluster: LocalCluster) -> None:
        range_id, entry = await range_of(cluster, "plain"), small_object()
        await write(cluster, range_id, {f"{n:05d}": entry for n in range(PAGE_SIZE + 100)})
        await write(cluster, range_id, {"00000+": entry, "00998+": entry, "z": entry}, replicas=2)
        (finding,) = (await check(cluster)).findings
        assert finding.text.endswith(f"lacks 3 of range {range_id.hex()}: '00000+', '00998+', 'z'")

    on_cluster(tmp_path, scenario)


def test_disagreements_beyond_the_sample_are_counted_but_not_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringstack.fsck.replica_check.SAMPLE_SIZE", 5)
    monkeypatch.setattr("ringstack.fsck.replica_check.ATTEMPTS", 1)
    count = FINDINGS_PER_KIND_MAX + 10

    async def scenario(cluster: LocalCluster) -> None:
        entries = {f"{number:05d}": small_object() for number in range(count)}
        await write(cluster, await range_of(cluster, "plain"), entries, replicas=1)
        report = await check(cluster)
        assert report.counts == {"minority": count}
        assert len(report.findings) == FINDINGS_PER_KIND_MAX

    on_cluster(tmp_path, scenario)


def test_missing_and_surplus_expiry_entries_are_counted(tmp_path: Path) -> None:
    async def scenario(cluster: LocalCluster) -> None:
        range_id = await range_of(cluster, "plain")
        await write(cluster, range_id, {name: small_object(expires_s=9) for name in "ab"})
        replica = device(cluster, cluster.cluster.index_replicas(range_id).targets[0].device)
        assert not list(verify_device(replica, deep=False))
        replica.index.delete(rows.expiry_key(9, range_id, b"a"))
        replica.index.put(rows.expiry_key(9, range_id, b"c"), b"")
        problem = ("count", "2 expiry entries do not match the registers")
        assert list(verify_device(replica, deep=False)) == [problem]

    on_cluster(tmp_path, scenario)


# -- Shards ---------------------------------------------------------------------------------------


def test_name_outside_its_shard_is_reported(tmp_path: Path) -> None:
    async def scenario(cluster: LocalCluster) -> None:
        await split(cluster)
        await repair(cluster)
        assert (await check(cluster, deep=True)).findings == []
        first, second = (await cluster.store.get_container(ACCOUNT, "plain")).shards
        ballot = cluster.cluster.clock.ballot(1, 1)
        for shard, name in ((first, "zebra"), (second, "ant")):
            targets = cluster.cluster.index_replicas(shard.range_id).targets
            devices = [device(cluster, target.device) for target in targets]
            await write_registers(devices, shard.range_id, {name: small_object()}, ballot)
        report = await check(cluster)
        assert report.counts == {"misplaced": 6}
        assert {finding.text.split()[-1] for finding in report.findings} == {"'zebra'", "'ant'"}

    on_cluster(tmp_path, scenario)


@pytest.mark.parametrize("is_published", [False, True])
def test_stale_copies_of_an_unfinished_split_are_no_findings(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_published: bool
) -> None:
    """The stale ranges have replicas that differ, and a record whose blob is gone."""

    async def fail(*_: object) -> None:
        raise Unavailable("Killed", "the splitter died")

    async def scenario(cluster: LocalCluster) -> None:
        splitter, parent = cluster.store.splitter, await range_of(cluster, "plain")
        monkeypatch.setattr(splitter, "_clean_up", fail)
        if not is_published:
            monkeypatch.setattr(splitter, "_copy_fenced", fail)
        with pytest.raises(Unavailable):
            await split(cluster)
        pending = (await cluster.store.get_container(ACCOUNT, "plain")).split
        stale_range = parent if pending is None else pending.children[0]
        await repair(cluster)
        blob = (await extent_of(cluster, "plain", "large0")).blob
        await cluster.store.delete_object(ObjectName(ACCOUNT, "plain", "large0"))
        for target in cluster.cluster.targets:
            head = wire.encode(wire.DropBlobs([blob]))
            await target.link.request(wire.DROP_BLOBS, target.device, head)
        await write(cluster, stale_range, {"late": small_object()}, replicas=1)
        assert (await check(cluster, deep=True)).findings == []

    on_cluster(tmp_path, scenario)


def test_retired_range_is_no_finding_while_a_replica_keeps_its_rows(tmp_path: Path) -> None:
    async def scenario(cluster: LocalCluster) -> None:
        parent = await range_of(cluster, "plain")
        await split(cluster)
        await repair(cluster)
        record = ObjectRecord(1, 9, "etag", "a/b", {}, (Extent(bytes(16), 0, 9, 0, 9),), 9)
        await write(cluster, parent, {"left": names.object_entry(record, b"")}, replicas=1)
        assert (await check(cluster)).findings == []

    on_cluster(tmp_path, scenario)


# -- Memory ---------------------------------------------------------------------------------------


def test_ledger_matches_blobs_without_holding_them_in_memory() -> None:
    count = 4000
    tracemalloc.start()
    try:
        with contextlib.closing(Ledger()) as ledger:
            for number in range(count):
                blob = number.to_bytes(16, "little")
                if number % 4:
                    ledger.add_pieces(number % 3, [BlobRow(blob, 0, 0, 1, 1)])
                if number % 4 != 1:
                    ledger.add_record(b"range", b"name", [Extent(blob, 0, 1, 0, 1)] * 2)
            seen = 0
            for blob, places, _, references in ledger.blobs():
                number = int.from_bytes(blob, "little")
                assert places == ([(number % 3, 0)] if number % 4 else [])
                assert len(list(references)) == (0 if number % 4 == 1 else 2)
                seen += 1
        assert seen == count
        assert tracemalloc.get_traced_memory()[1] < 25 * count
    finally:
        tracemalloc.stop()


def test_scratch_indexes_are_reopened_without_losing_rows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes = iter(range(0, 1 << 62, scratch_index.GROWTH_BYTES_MAX))
    monkeypatch.setattr(scratch_index, "_resident_bytes", lambda: next(sizes))
    budget = MemoryBudget()
    source, copy = (ScratchIndex(tmp_path / name, budget) for name in "ab")
    pairs = [(b"%04d" % number, b"v") for number in range(3 * scratch_index.SCAN_ROWS)]
    for key, value in pairs:
        source.put(key, value)
    environment = source._env
    for key, value in source.scan(b"0", b"9"):
        copy.put(key, value)
    assert source._env is not environment
    assert list(copy.scan(b"0", b"9", reverse=True)) == pairs[::-1]
    source.close(clean=False)
    copy.close(clean=False)
