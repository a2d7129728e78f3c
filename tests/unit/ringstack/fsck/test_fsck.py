"""Tests that fsck finds injected damage, changes nothing and rebuilds indexes."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

from core.installation import Installation
from core.real import RealDisk, RealEnv
from objectd import maintenance_wire, wire
from objectd.device import Device
from objectd.identity import read_identity
from objectd.index import rows
from objectd.index.lmdb import LmdbIndex
from objectd.log import record as records
from objectd.log.segment_list import write_list
from objectd.log.writer import segment_path
from objectd.main import open_device
from objectd.placement import Placement
from objectd.rpc.server import ObjectServer
from ring.store import RingStore
from ringstack.cli.cluster.fsck import fsck
from ringstack.fsck import offline
from ringstack.fsck.findings import KINDS, Report
from store.cluster import Cluster
from store.cluster_store import ClusterStore
from store.record import ObjectName
from tests.support.local_cluster import LocalCluster, wait_for_replies
from tests.unit.ringstack.cli.installations import install_cloud
from tests.unit.ringstack.fsck.fsck_cluster import (
    ACCOUNT,
    BODY,
    SMALL,
    check,
    device,
    extent_of,
    fill,
    on_cluster,
    range_of,
)
from tests.unit.store.repair.replicas import draft, pieces, repair


def test_healthy_cluster_is_clean(tmp_path: Path) -> None:
    """Both the normal and the deep check examine everything and find nothing."""

    async def scenario(cluster: LocalCluster) -> None:
        for deep in (False, True):
            report = await check(cluster, deep=deep)
            assert report.clean, report.findings
            assert report.checked["devices"] == 4
            assert report.checked["records"] == 6
            assert report.checked["registers"] == 18
            assert (report.checked["bytes"] > len(BODY) * 3) == deep
            assert report.notes == ["2 blobs are not referenced yet, or await the next sweep"]

    on_cluster(tmp_path, scenario)


def test_unreachable_device_leaves_blobs_incomplete(tmp_path: Path) -> None:
    """The device and the incomplete blobs are reported, but none as lost."""

    async def scenario(cluster: LocalCluster) -> None:
        await cluster.stop(1)
        report = await check(cluster)
        assert report.counts["away"] == 1
        assert report.counts["incomplete"] > 0
        assert report.counts["lost"] == 0

    on_cluster(tmp_path, scenario)


@pytest.mark.parametrize("container", ["plain", "coded"])
def test_incomplete_blobs_are_distinguished_from_lost_blobs(tmp_path: Path, container: str) -> None:
    """As its pieces are dropped, a blob is reported as incomplete and then as lost."""

    async def scenario(cluster: LocalCluster) -> None:
        extent = await extent_of(cluster, container, "large0")
        policy = cluster.cluster.policies[extent.policy]
        kinds = []
        for target in cluster.cluster.blob_targets(extent.blob, policy):
            head = wire.encode(wire.DropBlobs([extent.blob]))
            await target.link.request(wire.DROP_BLOBS, target.device, head)
            report = await check(cluster)
            kinds.append(dict(report.counts))
            assert "large0" in report.findings[0].text
        expected = [{"incomplete": 1}] * 2 + [{"lost": 1}]
        if container == "coded":  # Two of the three fragments are needed.
            expected[1] = {"lost": 1}
        assert kinds == expected

    on_cluster(tmp_path, scenario)


def test_lost_blob_is_reported_only_for_a_version_page_in_use(tmp_path: Path) -> None:
    async def scenario(cluster: LocalCluster) -> None:
        store, key = cluster.store, ObjectName(ACCOUNT, "plain", "large0")
        extent = await extent_of(cluster, "plain", "large0")
        await store.update_container(ACCOUNT, "plain", {"versioning": "enabled"})
        store.pages.page_entries = 2
        for _ in range(2):
            await store.put_object(key, pieces(BODY), draft)
        await repair(cluster)
        store.blobs.drop([(extent.blob, extent.policy)])
        while any(device(cluster, number).blob(extent.blob, 0) for number in range(4)):
            await asyncio.sleep(0)
        assert (await check(cluster)).counts["lost"] == 1
        await store.discard_objects(ACCOUNT, "plain", ["large0"])  # This orphans the page.
        assert (await check(cluster)).counts["lost"] == 0

    on_cluster(tmp_path, scenario)


def test_registers_missing_from_replicas_are_reported(tmp_path: Path) -> None:
    """A register missing on one replica is "behind"; missing on two, "minority"."""

    async def scenario(cluster: LocalCluster) -> None:
        range_id = await range_of(cluster, "plain")
        targets = cluster.cluster.index_replicas(range_id).targets
        kinds = []
        for target in targets[:2]:
            replica = device(cluster, target.device)
            row = replica.register(range_id, b"small0")
            assert row is not None
            done: asyncio.Future[OSError | None] = asyncio.get_running_loop().create_future()
            replica.reclaim.write_forget(range_id, [(b"small0", row.ballot)], done.set_result)
            assert await done is None
            report = await check(cluster)
            kinds.append(dict(report.counts))
            assert "'small0'" in report.findings[0].text
        assert kinds == [{"behind": 1}, {"minority": 1}]

    on_cluster(tmp_path, scenario)


def test_wrong_counts_and_corrupt_pieces_are_found(tmp_path: Path) -> None:
    """The damage is in range statistics, a partition tally and a piece's bytes."""

    async def scenario(cluster: LocalCluster) -> None:
        range_id = await range_of(cluster, "plain")
        target = cluster.cluster.index_replicas(range_id).targets[0]
        replica = device(cluster, target.device)
        stats = replica.stats(range_id)
        replica.put_stats(range_id, stats._replace(live_count=stats.live_count + 1))
        assert (await check(cluster)).counts == {"count": 1}
        replica.put_stats(range_id, stats)
        key, value = next(replica.index.scan(rows.PIECE_TALLY_TABLE, b"Q"))
        replica.index.put(key, rows.pack_tally(rows.unpack_tally(value)._replace(size=1)))
        assert (await check(cluster)).counts == {"count": 1}
        replica.index.put(key, value)
        assert (await check(cluster)).clean
        key, value = next(replica.index.scan(rows.BLOB_TABLE, b"C"))
        location = rows.unpack_blob(value).position
        path = cluster.root / f"d{target.device}" / f"log/{location.segment:08d}.seg"
        with path.open("r+b") as file:
            file.seek(location.offset + location.length - 5)
            file.write(b"bad")
        assert (await check(cluster)).clean
        assert (await check(cluster, deep=True)).counts["bad"] == 1

    on_cluster(tmp_path, scenario)


def test_orphans_are_reported_only_after_two_sweeps(tmp_path: Path) -> None:
    """Younger orphans are only mentioned in a note."""

    async def scenario(cluster: LocalCluster) -> None:
        policy = cluster.cluster.policies[0]
        await cluster.store.blobs.write(policy, bytes(16), BODY)
        assert (await check(cluster)).clean
        for generation in (1, 2):
            for target in cluster.cluster.targets:
                head = wire.encode(maintenance_wire.SweepCall(generation))
                await target.link.request(wire.BEGIN_SWEEP, target.device, head)
        assert (await check(cluster)).clean  # The second sweep has not ended yet.
        for target in cluster.cluster.targets:
            head = wire.encode(maintenance_wire.SweepCall(2))
            await target.link.request(wire.END_SWEEP, target.device, head)
        assert (await check(cluster)).counts == {"orphan": 3}

    on_cluster(tmp_path, scenario)


# -- Offline checks -------------------------------------------------------------------------------


def create_stopped_cloud(data: Path, *, clean: bool = True) -> Installation:
    """Create a stopped cloud that contains data."""
    installation = install_cloud(data, "4")

    async def use() -> None:
        epoch = RingStore(installation.ring).current()
        assert epoch is not None
        env, key = RealEnv(), installation.secrets().cluster_key
        devices = {}
        for ring_device in epoch.devices:
            identity = offline.DeviceIdentity(
                ring_device.id,
                ring_device.name,
                installation.config().installation,
                epoch.settings.part_power,
                epoch.settings.seed,
            )
            path = installation.data / ring_device.path
            known_path = installation.known / f"device-{ring_device.id}"
            devices[ring_device.id] = await open_device(env, path, identity, known_path)
        server = ObjectServer(env, key, devices, Placement(epoch, lambda _: None))
        address = f"unix:{data}/test.sock"
        await server.frames.listen(address)
        cluster = Cluster(env, epoch, key, address_of=lambda _: address)
        cluster.start()
        assert await cluster.wait_up(5)
        await fill(ClusterStore(cluster))
        await wait_for_replies(cluster)
        cluster.close()
        await server.close(clean=clean)

    asyncio.run(use())
    return installation


def run_fsck(data: Path, *options: str) -> tuple[int, dict]:
    result = CliRunner().invoke(fsck, ["--data", str(data), "--json", *options])
    return result.exit_code, json.loads(result.stdout)


def read_all_files(data: Path) -> dict[str, bytes]:
    files = (path for path in data.rglob("*") if path.is_file())
    return {str(path): path.read_bytes() for path in files if path.name != "lock"}


@pytest.mark.parametrize("clean", [True, False])
def test_offline_check_does_not_modify_the_cloud(tmp_path: Path, *, clean: bool) -> None:
    """No byte changes, whether the cloud was stopped cleanly or killed."""
    create_stopped_cloud(tmp_path / "cloud", clean=clean)
    before = read_all_files(tmp_path)
    for options in ((), ("--deep",)):
        code, report = run_fsck(tmp_path / "cloud", *options)
        assert (code, report["findings"]) == (0, [])
        assert report["looked"]["registers"] == 18
    assert read_all_files(tmp_path) == before


def test_log_corruption_is_found_offline(tmp_path: Path) -> None:
    """One bit is flipped in a register, and one in a blob."""
    data = tmp_path / "cloud"
    create_stopped_cloud(data)
    logs = sorted(data.glob("devices/*/log/00000001.seg"))
    for needle, kind, options in (
        (SMALL, "bad", ()),
        (BODY[:40], "bad", ("--deep",)),
    ):
        path = next(segment for segment in logs if needle in segment.read_bytes())
        original = path.read_bytes()
        at = original.rindex(needle) + 3
        path.write_bytes(original[:at] + bytes((original[at] ^ 1,)) + original[at + 1 :])
        code, report = run_fsck(data, *options)
        assert code == 1
        assert kind in report["counts"]
        output = CliRunner().invoke(fsck, ["--data", str(data), *options]).stdout
        assert output.endswith(" finding\n") == (len(report["findings"]) == 1)
        path.write_bytes(original)
        assert run_fsck(data, *options)[0] == 0


def test_rebuilt_index_equals_the_old_one(tmp_path: Path) -> None:
    """A rebuild also works without an old index. A differing old index is kept."""
    data = tmp_path / "cloud"
    installation = create_stopped_cloud(data)
    for number in range(4):
        code, report = run_fsck(data, "--rebuild", f"d{number}")
        assert (code, report["findings"]) == (0, [])
        assert "records" in report["notes"][-1]
    shutil.rmtree(data / "devices" / "d1" / "index")
    assert run_fsck(data, "--rebuild", "1")[0] == 0
    assert run_fsck(data)[0] == 0
    epoch = offline.ring_of(installation)
    offline_report = Report()
    with offline.OfflineDevices(installation, epoch, offline_report) as devices:
        devices.open_all()
        assert offline_report.clean
        number, key = next(
            (number, key)
            for number, opened in devices.devices.items()
            for key, _ in opened.index.scan(rows.REGISTER_TABLE, b"S")
        )
        index = devices.devices[number].index
        index.delete(key)
        index.commit()
        index.close(clean=True)
        index_path = data / "devices" / f"d{number}" / "index"
        shutil.rmtree(index_path)
        shutil.copytree(devices.scratch / f"d{number}", index_path)
        devices.devices.pop(number).log.close()
    assert run_fsck(data)[0] == 1
    code, report = run_fsck(data, "--rebuild", f"d{number}")
    assert code == 1
    assert "only in the new index" in report["findings"][0]["text"]
    assert index_path.with_name("index.old").is_dir()
    assert run_fsck(data)[0] == 0


def first_register_offset(content: bytes) -> int:
    """Return the offset of a segment's first register record, or its length."""
    offset = 0
    while offset < len(content):
        header = records.decode_header(content[offset:])
        if header.kind == records.REGISTER:
            break
        offset += header.total
    return offset


def test_device_is_in_doubt_if_rebuilt_index_lacks_records(tmp_path: Path) -> None:
    """The index cannot show that registers are missing, so the device must record it."""
    data = tmp_path / "cloud"
    installation = create_stopped_cloud(data)
    for number in range(4):  # By chance, a device may hold no register.
        path, known_path = data / "devices" / f"d{number}", installation.known / f"device-{number}"
        segment = path / "log" / "00000001.seg"
        content = segment.read_bytes()
        offset = first_register_offset(content)
        if offset < len(content):
            break
    segment.write_bytes(content[:offset] + b"?" * 60 + content[offset + 60 :])
    code, report = run_fsck(data, "--rebuild", path.name)
    assert code == 1
    assert report["counts"]["log"] == 1

    async def work() -> None:
        device = await open_device(RealEnv(), path, offline.read_identity(path), known_path)
        assert device.state.doubt
        device.close(clean=True)

    asyncio.run(work())


def test_device_in_use_is_not_checked_or_rebuilt(tmp_path: Path) -> None:
    data = tmp_path / "cloud"
    create_stopped_cloud(data)
    with offline.lock_device(data / "devices" / "d2"):
        code, report = run_fsck(data)
        assert code == 1
        assert report["counts"]["away"] >= 1
        result = CliRunner().invoke(fsck, ["--data", str(data), "--rebuild", "d2"])
        assert result.exit_code == 1
    assert run_fsck(data)[0] == 0


def test_every_kind_of_finding_is_explained() -> None:
    """Each explanation is a single line."""
    assert all(text and "\n" not in text for text in KINDS.values())


@pytest.mark.parametrize("trusted", [True, False])
def test_truncated_log_is_reported_even_after_rebuild(tmp_path: Path, trusted: bool) -> None:
    """The old index or the segment list reveals the loss.

    The device then starts on its new index and is marked as in doubt.
    """
    data = tmp_path / "cloud"
    create_stopped_cloud(data)
    path = data / "devices" / "d1"
    segment = path / segment_path(1)
    size = segment.stat().st_size
    if trusted:
        (path / "log" / "segments").unlink()
    else:
        write_list(RealDisk(path), {1: size}, 1)
        shutil.rmtree(path / "index")
    os.truncate(segment, size // 2)
    for options in ((), ("--rebuild", "d1")):
        code, report = run_fsck(data, *options)
        assert code == 1
        assert "log" in {finding["kind"] for finding in report["findings"]}
    opened = Device(RealEnv(), RealDisk(path), LmdbIndex(path / "index"), read_identity(path))
    assert opened.state.doubt
    assert not opened.recovered_records
    opened.close(clean=True)
