"""Backups of a simulated cluster: a history for each rule's mutant, and random faults."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import sqlite3
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import pytest

from core.errors import Conflict, Corrupt, Full, RingstackError, Unavailable
from objectd import snapshot_wire
from objectd.index import rows
from objectd.index import snapshot as device_snapshot
from objectd.maintenance import compact
from sim.backup_mutants import PATCHES
from sim.cluster import SimCluster
from sim.faults import swarm
from sim.injection import Patch, inject
from sim.loop import SimLoop
from sim.nemesis import Nemesis
from store.backup import packs as pack_module
from store.backup.needed import verify
from store.backup.prune import Retention
from store.backup.restore import RingRestore
from store.backup.snapshot import RingSnapshot, SnapshotLost
from store.shards import ShardLimits
from tests.sim.backup_harness import MemoryTarget, Writer, contents, ignore, nothing, on_restored
from tests.sim.split_histories import parent_of
from tests.unit.store.cloud import A, C, Cloud, object_name, on_cloud
from volume.keys import MemoryKeys
from volume.manager import volumes_on

OLD, NEW = (random.Random(number).randbytes(30_000) for number in range(2))
Contents = dict[str, bytes]
Outcome = dict[str, list[Contents]]  # The permitted contents of each backup that completed.
History = Callable[[Cloud, MemoryTarget], Awaitable[Outcome]]


class Chain:
    """A client whose every write follows the previous one, and is then recorded in a database."""

    def __init__(self, cloud: Cloud) -> None:
        self._cloud = cloud
        self.states: list[Contents] = [{}]  # After each write that has begun.
        self.acknowledged = 0

    async def write_forever(self) -> None:
        for number in itertools.count(1):
            key = number * 7 % 30
            body = b"%8d" % number * (2, 100, 3000)[number // 7 % 3]
            self.states.append(self.states[-1] | {str(key): body})
            container = (C, "coded", C, "c1", C, "c2")[key % 6]
            while self.acknowledged < number:
                with contextlib.suppress(RingstackError):
                    store = self._cloud.store_of(1)
                    if number <= 30:
                        await store.create_container(A, container, policy=None, change={})
                    await self._cloud.put(str(key), body, container, store)
                    self.acknowledged = number
                await asyncio.sleep(0.02)

    async def back_up(self, writer: Writer, duration_s: float) -> Outcome:
        """The backup must equal the moment at which the database was read."""
        database = []

        async def read_database() -> None:
            await asyncio.sleep(0.1)
            database.append(self.acknowledged)

        with contextlib.suppress(Unavailable):
            name = await writer.back_up(lambda: asyncio.sleep(duration_s), read_database)
            return {name: self.states[database[0] :][:2]}
        return {}


async def slow_takes(delay_s: float, cloud: Cloud, target: MemoryTarget) -> Outcome:
    """The devices take their snapshots one after the other, while a client writes."""

    async def staggered(call: Any, snapshot: Any, operation: int, devices: Any, *rest: Any) -> Any:
        replies = {}
        for device in devices:
            await asyncio.sleep(delay_s * (operation == snapshot_wire.TAKE))
            replies |= await call(snapshot, operation, [device], *rest)
        return replies

    cloud.as_proxy(1, (chain := Chain(cloud)).write_forever)
    await asyncio.sleep(0.5)
    with inject({"slow": [Patch(RingSnapshot, "_call_all", staggered)]}, ["slow"]):
        outcome = await chain.back_up(Writer(cloud, target), 0.5)
    assert outcome or 4 * delay_s > snapshot_wire.PAUSE_MAX_S
    return outcome


async def stale_replica(cloud: Cloud, target: MemoryTarget) -> Outcome:
    await cloud.put("a", b"old")
    await cloud.put("b", b"old")
    first = cloud.cluster.proxies[0].links.index_replicas(await parent_of(cloud)).targets[0].device
    cloud.kill(first)
    await cloud.put("a", b"new")
    await cloud.store.delete_object(object_name("b"))
    cloud.cluster.nodes[first].start()
    await asyncio.sleep(10)
    return {await Writer(cloud, target).back_up(): [{"a": b"new"}]}


async def unreachable_devices(cloud: Cloud, target: MemoryTarget) -> Outcome:
    await cloud.put("a", OLD)
    outcome = {}
    for devices in ([0], [1, 2, 3]):
        for device in devices:
            cloud.kill(device)
        with contextlib.suppress(SnapshotLost):
            outcome[await Writer(cloud, target).back_up()] = [{"a": OLD}]
    assert outcome
    return outcome


async def garbage_collection(cloud: Cloud, target: MemoryTarget) -> Outcome:
    """Everything that the backup needs is replaced, reaped, reclaimed, swept and compacted."""
    before = {"a": OLD, "b": OLD[:5000], "c" * 900: OLD}
    blobs = [
        extent.blob for n in before for extent in (await cloud.put(n, before[n])).record.blobs()
    ]

    async def destroy() -> None:
        await cloud.put("a", NEW)
        for name in list(before)[1:]:
            await cloud.store.delete_object(object_name(name))
        await asyncio.sleep(10)
        await cloud.cluster.proxies[1].reclaim(0)
        for node in cloud.cluster.nodes:
            node.device().log.roll()
        for _ in range(3):
            await cloud.cluster.proxies[1].sweep()
        for device in (node.device() for node in cloud.cluster.nodes):
            cloud.as_proxy(1, partial(compact.compact_segment, device, device.log.segments[0]))
        await asyncio.sleep(3 * snapshot_wire.LEASE_S)

    name = await Writer(cloud, target).back_up(destroy)
    await asyncio.sleep(5)
    assert not any(map(cloud.copies, blobs))
    for device in (node.device() for node in cloud.cluster.nodes):
        device.commit_index()
        assert not list(device.index.scan(rows.SNAPSHOT_TABLE, rows.REPLACED_TABLE))
    return {name: [before]}


async def dead_backup(cloud: Cloud, target: MemoryTarget) -> Outcome:
    (extent,) = (await cloud.put("a", OLD)).record.blobs()
    cloud.as_proxy(0, lambda: Writer(cloud, target).back_up(asyncio.Event().wait))
    await asyncio.sleep(1)
    cloud.cluster.proxies[0].kill()
    await cloud.put("a", NEW, store=cloud.store_of(1))
    await asyncio.sleep(20)
    assert cloud.copies(extent.blob)
    await asyncio.sleep(snapshot_wire.LEASE_S)
    assert not cloud.copies(extent.blob)
    return {}


async def expired_snapshot(cloud: Cloud, target: MemoryTarget) -> Outcome:
    """The devices end the snapshot after the scan, so a record is unreadable but not lost."""

    async def read_late(read: Any, snapshot: Any, range_id: bytes, *rest: Any) -> Any:
        if range_id == snapshot.ranges()[-1].range_id:
            for node in cloud.cluster.nodes:
                node.device().set_snapshot(None)
        return await read(snapshot, range_id, *rest)

    await cloud.put("a", OLD)
    late = {"late": [Patch(RingSnapshot, "read", read_late)]}
    with inject(late, ["late"]), contextlib.suppress(SnapshotLost):
        return {await Writer(cloud, target).back_up(): [{"a": OLD}]}
    return {}


async def prune_during_backup(cloud: Cloud, target: MemoryTarget) -> Outcome:
    await cloud.put("a", OLD)
    first = await Writer(cloud, target).back_up()
    target.once("put", "backups/", lambda: Writer(cloud, target).prune(first))
    with contextlib.suppress(Conflict):
        return {await Writer(cloud, target).back_up(): [{"a": OLD}]}
    return {}


async def backup_during_prune(step: tuple[str, str], cloud: Cloud, target: MemoryTarget) -> Outcome:
    async def back_up() -> None:
        outcome[await Writer(cloud, target).back_up()] = [{"a": OLD}]

    await cloud.put("a", OLD)
    first, outcome = await Writer(cloud, target).back_up(), Outcome()
    target.once(*step, back_up)
    with contextlib.suppress(Conflict):
        await Writer(cloud, target).prune(first)
    assert outcome
    return outcome


async def lost_pack(cloud: Cloud, target: MemoryTarget) -> Outcome:
    await cloud.put("a", OLD)
    first = await (writer := Writer(cloud, target)).back_up()
    del target.stored[next(name for name in target.stored if name.endswith(".data"))]
    return {name: [{"a": OLD}] for name in (first, await writer.back_up())}


def data_files(target: MemoryTarget) -> list[str]:
    return [name for name in target.stored if name.endswith(".data")]


async def pack_vanishes(cloud: Cloud, target: MemoryTarget) -> Outcome:
    await cloud.put("a", OLD)
    await (writer := Writer(cloud, target)).back_up()
    with contextlib.suppress(Unavailable):
        return {await writer.back_up(lambda: target.delete(*data_files(target))): [{"a": OLD}]}
    return {}


async def sparse_pack(cloud: Cloud, writer: Writer) -> tuple[str, str]:
    """Create two backups. The second has only the object "a", which is half of a pack."""
    for name in "ab":
        await cloud.put(name, OLD)
    first = await writer.back_up()
    await cloud.store.delete_object(object_name("b"))
    return first, await writer.back_up()


async def damaged_duplicate(cloud: Cloud, target: MemoryTarget) -> Outcome:
    """A prune is killed after it has rewritten a pack, and the new pack is then damaged."""

    async def fail() -> None:
        raise Unavailable("Killed", "")

    first, second = await sparse_pack(cloud, writer := Writer(cloud, target))
    target.once("delete", ".data", fail)
    with pytest.raises(Unavailable):
        await writer.prune(first)
    _, new = data_files(target)
    target.stored[new] = target.stored[new][:-8] + bytes(8)
    await writer.prune()
    return {second: [{"a": OLD}]}


HISTORIES: list[tuple[str, History]] = [
    ("backup-unpaused", partial(slow_takes, 0.2)),
    ("backup-expired-pause", partial(slow_takes, 1.5)),
    ("backup-late-database", partial(slow_takes, 0.0)),
    ("backup-one-replica", stale_replica),
    ("backup-partial-ring", unreachable_devices),
    ("backup-rows-replaced", garbage_collection),
    ("backup-blobs-dropped", garbage_collection),
    ("backup-log-compacted", garbage_collection),
    ("backup-endless-lease", dead_backup),
    ("backup-assumed-loss", expired_snapshot),
    ("backup-claim-unchecked", prune_during_backup),
    ("backup-claim-unchecked", partial(backup_during_prune, ("delete", "backups/"))),
    ("backup-retired-unmarked", partial(backup_during_prune, ("delete", "packs/"))),
    ("backup-packs-unchecked", pack_vanishes),
    ("backup-copy-unverified", damaged_duplicate),
    ("backup-trusts-lost-pack", lost_pack),
]


def check(target: MemoryTarget, outcome: Outcome) -> None:
    for name, permitted in outcome.items():
        is_permitted = on_restored(target, name, contents) in permitted
        assert is_permitted, name


def play(history: History, mutant: str = "") -> None:
    target = MemoryTarget()
    with inject(PATCHES, [mutant]):
        outcome = on_cloud(lambda cloud: history(cloud, target))
    check(target, outcome)


@pytest.mark.parametrize(("mutant", "history"), HISTORIES)
def test_history_passes_and_catches_its_mutant(mutant: str, history: History) -> None:
    assert {name for name, _ in HISTORIES} == set(PATCHES)
    play(history)
    with pytest.raises(AssertionError):
        play(history, mutant)


@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 41))]
)
def test_each_backup_under_random_faults_is_one_moment(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Splits, ring changes, repair and sweeps run too."""
    monkeypatch.setattr(device_snapshot, "SCAN_ROWS", 3)
    rng, target, loop = random.Random(seed), MemoryTarget(), SimLoop()
    faults = swarm(rng)._replace(proxy_crash_every_s=0.0)

    async def run() -> Outcome:
        cloud = Cloud(loop)
        cloud.cluster = SimCluster(loop, seed, faults, spares=2)
        cloud.cluster.shard_limits = ShardLimits(rows=6)
        cloud.cluster.start()
        chain, writer, outcome = Chain(cloud), Writer(cloud, target), Outcome()
        cloud.as_proxy(1, chain.write_forever)
        (nemesis := Nemesis(cloud.cluster, [])).start()
        for number in range(30):
            if number >= 5 and outcome:
                break
            if number == 5:
                await nemesis.stop()
            await asyncio.sleep(rng.random())
            outcome |= await cloud.as_proxy(
                0, partial(chain.back_up, writer, 6 * rng.random() ** 3)
            )
        await writer.prune()
        return outcome

    try:
        outcome = loop.run_until_complete(run())
    finally:
        loop.shut_down()
    assert not loop.failures
    assert outcome
    check(target, outcome)


def test_two_busy_volumes_are_from_one_moment() -> None:
    target, flushed = MemoryTarget(), [0]

    def volumes_of(cloud: Cloud) -> Any:
        env = cloud.cluster.proxies[1].env
        return volumes_on(env, cloud.store_of(1), MemoryKeys(env))

    async def write(cloud: Cloud) -> None:
        volumes, disks = volumes_of(cloud), []
        for name in ("data", "journal"):
            await volumes.create(name, 1 << 20)
            disks.append(await volumes.attach(name, "guest"))
        for number in range(1, 100):
            await disks[number % 2].write(0, bytes([number]) * (256 << 10))
            await disks[number % 2].flush()
            flushed.append(number)
        for disk in disks:  # This deletes the overwritten entries.
            await disk.close()
        await asyncio.sleep(20)

    async def history(cloud: Cloud) -> tuple[int, str]:
        guest = cloud.as_proxy(1, lambda: write(cloud))
        while len(flushed) < 20:
            await asyncio.sleep(0.001)
        return flushed[-1], await Writer(cloud, target).back_up(lambda: guest)

    async def read(cloud: Cloud, _: list[str]) -> list[int]:
        disks = [await volumes_of(cloud).attach(name, "restored") for name in ("data", "journal")]
        return sorted({byte for disk in disks for byte in await disk.read(0, 256 << 10)})

    acknowledged, name = on_cloud(history)
    earlier, later = on_restored(target, name, read)
    assert acknowledged <= later == earlier + 1 < 99


def test_failure_at_every_request_spares_the_completed_backups(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pack_module, "PACK_BYTES", 70_000)

    async def history(cloud: Cloud, target: MemoryTarget) -> Outcome:
        async def fail(*_: str) -> None:
            if next(countdown) <= 0:
                raise Full("RepositoryFull", "")

        for name in "abcdef":
            await cloud.put(name, OLD)
        writer, checker = Writer(cloud, target), Writer(cloud, target)
        kept = first = await writer.back_up()
        for name in "bdef":
            await cloud.put(name, NEW)
        for operation in (writer.back_up, lambda: writer.prune(first)):
            for limit in itertools.count():
                countdown, target.before = itertools.count(limit, -1), fail
                with contextlib.suppress(Full):
                    result = await operation()
                    break
                target.before = nothing
                await verify(
                    await checker.reader(kept), 1, ignore, lambda *at: pytest.fail(str(at))
                )
            kept = result if isinstance(result, str) else kept
        assert sum(map(len, target.stored.values())) < 7 * len(OLD)
        return {kept: [dict.fromkeys("ac", OLD) | dict.fromkeys("bdef", NEW)]}

    play(history)


def test_prune_frees_a_full_repository_and_a_reader_follows_it() -> None:
    async def history(cloud: Cloud, target: MemoryTarget) -> Outcome:
        async def check_space(operation: str, name: str) -> None:
            is_full = sum(map(len, target.stored.values())) > capacity - len(OLD)
            if is_full and operation == "put" and name.endswith(".data"):
                raise Full("RepositoryFull", "")

        await cloud.put("a", NEW)
        oldest = await (writer := Writer(cloud, target)).back_up()
        first, second = await sparse_pack(cloud, writer)
        reader = await (checker := Writer(cloud, target)).reader(second)
        capacity, target.before = sum(map(len, target.stored.values())), check_space
        assert await writer.prune(oldest, first) > len(NEW)
        await verify(reader, 1, ignore, lambda *at: pytest.fail(str(at)))
        assert not reader.packs.damaged
        del checker
        return {second: [{"a": OLD}]}

    play(history)


@pytest.mark.parametrize("is_indexed", [False, True])
def test_unreadable_pack_is_reported_and_survives_a_prune(is_indexed: bool) -> None:
    async def history(cloud: Cloud, target: MemoryTarget) -> Outcome:
        async def fail(operation: str, name: str) -> None:
            if operation == "get" and name.endswith(".data"):
                raise Corrupt("DamagedBackup", "Input/output error")

        first, second = await sparse_pack(cloud, writer := Writer(cloud, target))
        target.before, damaged = fail, []
        await (writer if is_indexed else Writer(cloud, target)).prune(first)
        await verify(await writer.reader(second), 1, ignore, lambda _, name: damaged.append(name))
        assert damaged == ["a"]
        return {second: [{"a": OLD}]}

    play(history)


def test_repeated_restore_fills_replaced_devices() -> None:
    async def back_up(cloud: Cloud) -> str:
        await cloud.put("a", OLD)
        return await Writer(cloud, target).back_up()

    target = MemoryTarget()
    name = on_cloud(back_up)
    with contextlib.closing(sqlite3.connect(":memory:")) as index:
        for _ in range(2):
            assert on_restored(target, name, contents, index) == {"a": OLD}


def test_damaged_files_cost_only_their_own_objects(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pack_module, "BLOCK_BYTES", 1000)
    target = MemoryTarget()

    async def history(cloud: Cloud) -> str:
        for name in "abc":
            await cloud.put(name, OLD)
        return await Writer(cloud, target).back_up()

    name = on_cloud(history)
    for file, data in target.stored.items():
        assert OLD[:32] not in data
        assert C.encode() not in data
        if file.endswith((".data", ".meta")):
            target.stored[file] = data[:-1] if file.endswith(".data") else bytes(len(data))
    assert sorted(on_restored(target, name, contents).values(), key=bool) == [None, OLD, OLD]
    del target.stored[next(file for file in target.stored if file.endswith(".copy"))]
    with pytest.raises(Corrupt, match="--forget"):
        on_cloud(lambda cloud: Writer(cloud, target).prune())


def test_unchanged_ranges_are_neither_scanned_nor_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    async def history(cloud: Cloud, target: MemoryTarget) -> Outcome:
        await cloud.put("a", OLD, "coded")
        first = await (writer := Writer(cloud, target)).back_up()
        await (successor := Writer(cloud, target)).back_up()
        assert successor.sent_bytes == 0
        await writer.prune(first)
        monkeypatch.delattr(RingSnapshot, "scan")
        return {await writer.back_up(): [{"a": OLD}]}

    play(history)


def test_data_that_the_cloud_has_lost_is_listed_and_the_rest_is_saved() -> None:
    async def history(cloud: Cloud, target: MemoryTarget) -> Any:
        await cloud.put("a", OLD)
        flawless = await Writer(cloud, target).back_up()
        cloud.store.blobs.drop(
            (e.blob, e.policy) for e in (await cloud.put("b", NEW)).record.blobs()
        )
        await asyncio.sleep(1)
        writer = Writer(cloud, target)
        for number in range(2):
            if number:  # A known loss does not stop the backup of a degraded cloud.
                cloud.kill(0)
            reader = await writer.reader(name := await writer.back_up())
            assert [key for _, key in reader.manifest.unreadable] == [b"b"]
        (expired,) = await Retention(1, 0, 0, 0).expired_in(reader.packs.repository)
        assert expired not in {flawless, name}
        return {name: [{"a": OLD, "b": None}]}

    play(history)


def test_nearly_full_devices_end_a_snapshot_and_refuse_a_restore() -> None:
    async def history(cloud: Cloud, target: MemoryTarget) -> Outcome:
        async def overwrite() -> None:
            await cloud.put("a", NEW)
            await asyncio.sleep(10)

        await cloud.put("a", OLD)
        for number in range(4):
            cloud.fill(number, leave_bytes=100 << 20)
        name = await (writer := Writer(cloud, target)).back_up(lambda: asyncio.sleep(10))
        with pytest.raises(SnapshotLost):
            await Writer(cloud, target).back_up(overwrite)
        links = cloud.cluster.proxies[0].links
        with pytest.raises(Full, match="add devices or nodes"):
            await RingRestore(await writer.reader(name), links, ignore, ignore).plan()
        return {name: [{"a": OLD}]}

    play(history)


def test_retention_keeps_the_last_backup_of_each_period() -> None:
    days = ["0115", "0131", "0210", "0302", "0308", "0309", "0310", "0310", "0311", "0311"]
    names = [f"2026{day}T000000Z-{number}" for number, day in enumerate(days)]
    assert Retention(1, 2, 2, 3).expired(names) == [names[n] for n in (0, 3, 5, 6, 8)]
    assert Retention(2, 1, 0, 0).expired(names) == names[:-2]
