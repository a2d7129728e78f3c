"""Tests of the orphan sweep, which deletes unreferenced blobs after two passes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from core.ballot import pack_ballot
from core.errors import UnknownOutcome
from core.rpc.frame import Frame
from objectd import wire
from objectd.device import Device
from objectd.index import rows
from sim.injection import inject
from sim.mutant_patches import PATCHES
from store import envelope, names
from store.blob.blobs import WrittenBlob
from store.cluster import Target
from store.record import Draft, ObjectName, ObjectRecord
from store.repair.throttle import Throttle
from store.sweep.orphans import OrphanSweep, SweepResult
from tests.support.local_cluster import LocalCluster, wait_for_replies
from tests.unit.store.repair.replicas import create_containers, draft, pieces, repair

ACCOUNT = "AUTH_repair"
BODY = bytes(range(256)) * 80
CONTAINERS = ("plain", "coded")


def stored_blob_ids(cluster: LocalCluster) -> set[bytes]:
    blob_ids = set()
    for number, server in cluster.servers.items():
        index = server.devices[number].index
        blob_ids |= {key[5:21] for key, _ in index.scan(b"B", b"C")}
    return blob_ids


def replaced_records(device: Device) -> list[tuple[bytes, bytes]]:
    """Return the replaced records that a device retains until the next pass."""
    return list(device.index.scan(b"W", b"X"))


async def sweep(cluster: LocalCluster, slice_blobs: int = 1000) -> SweepResult:
    return await OrphanSweep(cluster.cluster, Throttle(1e12), slice_blobs=slice_blobs).run_pass()


async def put(cluster: LocalCluster, container: str, name: str) -> None:
    object_name = ObjectName(ACCOUNT, container, name)
    await cluster.store.put_object(object_name, pieces(BODY + name.encode()), draft)


async def read(cluster: LocalCluster, container: str, name: str) -> bytes:
    stored = await cluster.store.get_object(ObjectName(ACCOUNT, container, name))
    return b"".join([bytes(piece) async for piece in cluster.store.read(stored)])


async def write_orphans(cluster: LocalCluster, count: int) -> None:
    """Write blobs without records, as if the proxy died during the uploads."""
    for policy in cluster.epoch.policies[:2]:
        for _ in range(count):
            await cluster.store.blobs.write(policy, b"o" * 16, BODY)


def run(root: Path, scenario) -> None:
    async def body() -> None:
        async with LocalCluster(root) as cluster:
            await create_containers(cluster)
            await scenario(cluster)

    asyncio.run(body())


@pytest.mark.parametrize("slice_blobs", [1, 9, 1000])
def test_only_orphans_are_deleted_after_two_passes(
    tmp_path: Path, slice_blobs: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Objects and copies of deleted objects stay readable, for any slice size."""
    monkeypatch.setattr("store.sweep.orphans.BLOBS_PAGE", 2)  # A slice consists of whole pages.

    async def scenario(cluster: LocalCluster) -> None:
        for container in CONTAINERS:
            for number in range(5):
                await put(cluster, container, f"o{number}")
            source = await cluster.store.get_object(ObjectName(ACCOUNT, container, "o0"))
            copy = ObjectName(ACCOUNT, container, "copy")
            await cluster.store.copy_object(source, copy, Draft("text/plain", {}))
            await cluster.store.delete_object(source.where)
        referenced = stored_blob_ids(cluster)
        await write_orphans(cluster, 6)
        assert len(stored_blob_ids(cluster)) == len(referenced) + 12
        first, second = await sweep(cluster, slice_blobs), await sweep(cluster, slice_blobs)
        assert (first.problem, first.dropped, second.problem, second.dropped) == ("", 0, "", 12)
        assert stored_blob_ids(cluster) == referenced
        for _ in range(2):
            assert (await sweep(cluster, slice_blobs)).dropped == 0
        for container in CONTAINERS:
            assert await read(cluster, container, "copy") == BODY + b"o0"
            assert await read(cluster, container, "o4") == BODY + b"o4"

    run(tmp_path, scenario)


def test_shared_blobs_are_swept_after_the_last_copy_is_deleted(tmp_path: Path) -> None:
    """Deleting a shared record leaves its blobs to the sweep."""

    async def scenario(cluster: LocalCluster) -> None:
        await put(cluster, "plain", "o")
        source = await cluster.store.get_object(ObjectName(ACCOUNT, "plain", "o"))
        copy = ObjectName(ACCOUNT, "plain", "copy")
        await cluster.store.copy_object(source, copy, Draft("text/plain", {}))
        await cluster.store.delete_object(source.where)
        await cluster.store.delete_object(copy)
        assert len(stored_blob_ids(cluster)) == 1
        for _ in range(2):
            assert (await sweep(cluster)).problem == ""
        assert stored_blob_ids(cluster) == set()

    run(tmp_path, scenario)


def test_unavailable_device_postpones_the_sweep(tmp_path: Path) -> None:
    """The sweep resumes where it stopped once the device is back."""

    async def scenario(cluster: LocalCluster) -> None:
        await put(cluster, "plain", "o")
        await write_orphans(cluster, 3)
        blobs_before = stored_blob_ids(cluster)
        assert (await sweep(cluster)).generation == 1
        await cluster.stop(2)
        assert (await sweep(cluster)).problem
        await cluster.start(2)
        assert await cluster.cluster.wait_up(5)
        assert stored_blob_ids(cluster) == blobs_before
        result = await sweep(cluster)
        assert (result.generation, result.dropped) == (2, 6)
        assert await read(cluster, "plain", "o") == BODY + b"o"

    run(tmp_path, scenario)


def test_pass_with_a_corrupt_replaced_record_is_abandoned(tmp_path: Path) -> None:
    """The record cannot be repaired, so this pass drops nothing and the next one takes over."""

    async def scenario(cluster: LocalCluster) -> None:
        await put(cluster, "plain", "o")
        await write_orphans(cluster, 2)
        await sweep(cluster)
        await OrphanSweep(cluster.cluster, Throttle(1e12))._begin()
        await put(cluster, "plain", "o")
        blobs_before = stored_blob_ids(cluster)
        devices = [
            device for server in cluster.servers.values() for device in server.devices.values()
        ]
        # A put returns after a majority, so the third replica may still be writing.
        async with asyncio.timeout(5):
            while sum(len(replaced_records(device)) for device in devices) < 3:
                await asyncio.sleep(0)
        for device in devices:
            for key, value in replaced_records(device):
                row = rows.unpack_register(value)
                bad = row._replace(flags=row.flags | rows.DAMAGED)
                device.index.put(key, rows.pack_register(bad))
        first = await sweep(cluster)
        assert (first.generation, first.dropped) == (2, 0)
        assert "replaced" in first.problem
        assert stored_blob_ids(cluster) == blobs_before
        second = await sweep(cluster)
        assert (second.generation, second.problem, second.dropped) == (3, "", 5)

    run(tmp_path, scenario)


def test_upload_outliving_two_passes_fails_and_leaves_no_blobs(tmp_path: Path) -> None:
    """After two passes its blobs may be gone. A single pass is harmless."""

    async def scenario(cluster: LocalCluster) -> None:
        async def slow(passes: int) -> AsyncIterator[bytes]:
            earlier = stored_blob_ids(cluster)
            yield bytes(4 << 20)
            async with asyncio.timeout(60):
                while stored_blob_ids(cluster) <= earlier:
                    await asyncio.sleep(0.001)
            await wait_for_replies(cluster.cluster)
            for _ in range(passes):
                assert (await sweep(cluster)).problem == ""
            yield b"end"

        await sweep(cluster)
        object_name = ObjectName(ACCOUNT, "plain", "slow")
        await cluster.store.put_object(object_name, slow(1), draft)
        assert len(await read(cluster, "plain", "slow")) == (4 << 20) + 3
        with pytest.raises(UnknownOutcome):
            await cluster.store.put_object(object_name, slow(2), draft)
        assert len(await read(cluster, "plain", "slow")) == (4 << 20) + 3
        for _ in range(3):
            await sweep(cluster)
        assert len(stored_blob_ids(cluster)) == 2

    run(tmp_path, scenario)


def test_repaired_piece_keeps_the_generation_stamp_of_its_source(tmp_path: Path) -> None:
    """The device was down during the write and receives the stamp with the piece."""

    async def scenario(cluster: LocalCluster) -> None:
        await cluster.stop(1)
        await write_orphans(cluster, 8)
        await cluster.start(1)
        assert await cluster.cluster.wait_up(5)
        for _ in range(3):
            await sweep(cluster)
        assert stored_blob_ids(cluster) == set()
        await cluster.stop(1)
        await put(cluster, "plain", "o")
        await put(cluster, "coded", "o")
        await cluster.start(1)
        await repair(cluster)
        for server in cluster.servers.values():
            for device in server.devices.values():
                for blob in stored_blob_ids(cluster):
                    assert all(row.stamp == 3 for _, row in device.pieces(blob))

    run(tmp_path, scenario)


class Rounds:
    """Driver for manual Paxos rounds on one name, calling each replica individually."""

    def __init__(self, cluster: LocalCluster, range_id: bytes) -> None:
        self.range_id = range_id
        self.replicas, _, self._config = cluster.cluster.index_replicas(range_id)
        self._now = cluster.env.wall_us()

    def ballot(self, number: int) -> bytes:
        return pack_ballot(0, self._now + number, 7, self._config)

    async def prepare(self, target: Target, number: int) -> wire.ReplicaState:
        call = wire.Prepare(self.range_id, b"name", self.ballot(number), wire.WANT_ALL)
        frame = await target.link.request(wire.PREPARE, target.device, wire.encode(call))
        assert frame.status == wire.OK
        return wire.decode_replica_state(frame.head)

    async def accept(
        self, target: Target, number: int, record: ObjectRecord, *, basis: int, stamp: int
    ) -> Frame:
        entry = names.object_entry(record, b"")
        child = envelope.child_envelope(envelope.EMPTY, self.ballot(1), entry.record)
        body = entry.summary + envelope.encode_envelope(child)
        call = wire.Accept(
            self.range_id,
            b"name",
            self.ballot(number),
            entry.flags,
            entry.size,
            0,
            wire.digest_of(body),
            len(entry.summary),
            len(body) - len(entry.summary),
            basis=basis,
            stamp=stamp,
        )
        return await target.link.request(wire.ACCEPT, target.device, wire.encode(call), body)


def record_of(written: WrittenBlob) -> ObjectRecord:
    size = written.extent.length
    return ObjectRecord(1, size, "etag", "text/plain", {}, (written.extent,), size)


@pytest.mark.parametrize("broken", ["", "sweep-forgets-replaced"])
def test_record_replaced_on_its_only_holder_can_still_be_chosen(
    tmp_path: Path, broken: str
) -> None:
    """Only A held the record when the pass began.

    One proposer read it there to complete it, and another replaced it.

    The sweep then runs, and the first proposer's accept reaches C afterwards. Scanning only current
    rows would miss the record and delete its blob before B and C choose it.
    """

    async def scenario(cluster: LocalCluster) -> None:
        handle = await cluster.store._containers.read(ACCOUNT, "plain")
        rounds = Rounds(cluster, handle.range_id("objects"))
        a, b, c = rounds.replicas
        policy = cluster.cluster.policies[0]
        old = await cluster.store.blobs.write(policy, bytes(16), BODY)
        first = await rounds.accept(a, 1, record_of(old), basis=0, stamp=old.stamp)
        assert first.status == wire.OK
        await sweep(cluster)
        orphan_sweep = OrphanSweep(cluster.cluster, Throttle(1e12))
        await orphan_sweep._begin()
        promises = [await rounds.prepare(target, 5) for target in (a, c)]
        new = await cluster.store.blobs.write(policy, bytes(16), BODY)
        for target in (a, b):
            await rounds.prepare(target, 9)
        basis = cluster.cluster.generation
        replaced = await rounds.accept(a, 9, record_of(new), basis=basis, stamp=new.stamp)
        assert replaced.status == wire.OK
        with inject(PATCHES, {broken}):
            await orphan_sweep._sweep()
        await orphan_sweep._end()
        late = await rounds.accept(
            c, 5, record_of(old), basis=promises[0].generation, stamp=wire.NOTHING_NEW
        )
        assert late.status == wire.OK
        await cluster.stop(a.device)
        assert (old.extent.blob in stored_blob_ids(cluster)) == (not broken)
        if not broken:
            assert await read(cluster, "plain", "name") == BODY

    run(tmp_path, scenario)


def test_record_read_before_a_pass_is_rejected_after_it(tmp_path: Path) -> None:
    """C rejects the late accept, because no replica may hold that record any more."""

    async def scenario(cluster: LocalCluster) -> None:
        handle = await cluster.store._containers.read(ACCOUNT, "plain")
        rounds = Rounds(cluster, handle.range_id("objects"))
        a, _, c = rounds.replicas
        old = await cluster.store.blobs.write(cluster.cluster.policies[0], bytes(16), BODY)
        await rounds.accept(a, 1, record_of(old), basis=0, stamp=old.stamp)
        promises = [await rounds.prepare(target, 5) for target in (a, c)]
        await sweep(cluster)
        late = await rounds.accept(
            c, 5, record_of(old), basis=promises[0].generation, stamp=wire.NOTHING_NEW
        )
        assert late.status == wire.REFUSED

    run(tmp_path, scenario)
