"""Single faults in the store client and its background jobs that random histories rarely reach."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import AsyncIterator
from unittest import mock

import msgspec
import pytest

from core.errors import Corrupt, Full, Moved, NotFound, Refused, Stale, Unavailable, UnknownOutcome
from core.limits import MUTATION_DEADLINE_S, STRIPE_BYTES
from core.rpc.link import Link
from objectd import wire
from sim.changes import Watchers
from sim.cluster import SimCluster
from sim.version_pages import check_pages
from store import capacity, names, pending_changes
from store.changes import discovery
from store.keyed_lock import KeyedLock
from store.objects.body import BodyWriter
from store.rebalance.conductor import run_conductor
from store.record import PARTS, VERSIONS, Draft, ListQuery, Split
from store.repair import agent, blobs
from store.repair.resync import resync_device
from store.repair.throttle import Throttle
from store.repair.tracker import TableTracker
from store.shards import ShardLimits
from store.statuses import statuses_of
from store.sweep import agent as sweep_agent
from store.sweep.orphans import OrphanSweep
from tests.support.failing import failing
from tests.support.virtual_time import World, run
from tests.unit.objectd.node import RANGE, Node, ballot, body_parts
from tests.unit.store.cloud import REPLICATED, A, C, Cloud, now_s, object_name, on_cloud

BODY, KEY, DRAFT = b"body" * 3000, object_name("o"), Draft("", {}, etag="e")
VERSIONED = {"versioning": "enabled"}


def outage() -> Unavailable:
    return Unavailable("NoMajority")


async def piece_count(cloud: Cloud) -> int:
    await asyncio.sleep(1)
    return sum(node.device().blob_count for node in cloud.cluster.nodes)


async def shard_count(cloud: Cloud) -> int:
    return len((await cloud.store._containers.read(A, C)).object_ranges)


def test_malformed_replies_fall_back_to_another_read() -> None:
    async def scenario(cloud: Cloud) -> None:
        stored = await cloud.put("o", BODY)
        with failing(wire, "decode_blob_bytes", msgspec.DecodeError()):
            assert await cloud.get("o") == BODY
        with failing(wire, "decode_sums", msgspec.DecodeError()):
            assert await cloud.store.read_byte_ranges([(stored, 0, 4)]) == [None]

    on_cloud(scenario)


def test_stalled_local_read_falls_back_to_a_call(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(cloud: Cloud) -> None:
        await cloud.put("o", BODY)
        monkeypatch.setattr(Link, "is_local", True)
        with failing(cloud.store.blobs._local, "fetch", TimeoutError()):
            assert await cloud.get("o") == BODY

    on_cloud(scenario)


def test_undecodable_record_and_unencodable_name_are_errors() -> None:
    with pytest.raises(Corrupt):
        names.blobs_of(b"\xc1")
    with pytest.raises(Refused, match="UTF-8"):
        names.check_names(A, C, "\ud800")


def test_polls_of_a_frozen_node_time_out() -> None:
    async def scenario(cloud: Cloud) -> None:
        links = cloud.cluster.proxies[0].links
        cloud.pause(0)
        assert [status.device for status in await statuses_of(links)] == [1, 2, 3]
        assert not await capacity._call_low_space(links.targets[0], 20)
        with pytest.raises(Unavailable):
            await discovery.rows_of_device(links.targets[0], b"")

    on_cloud(scenario)


@pytest.mark.parametrize("is_frozen", [False, True], ids=["damaged", "frozen"])
def test_failed_ring_exchange_keeps_the_ring_and_permits_another(is_frozen: bool) -> None:
    async def scenario(cloud: Cloud) -> None:
        links, server = cloud.cluster.proxies[0].links, cloud.cluster.nodes[0].server
        assert server is not None
        server.frames.handler = lambda peer, call: peer.reply(call, wire.OK, b"", b"no ring")
        if is_frozen:
            cloud.pause(0)
        links._start_ring_exchange(links.targets[0].link, 2)
        await asyncio.gather(*links._exchanging.values())
        assert (links.epoch.number, links._exchanging) == (1, {})

    on_cloud(scenario)


def test_rejected_write_deletes_its_blob() -> None:
    async def scenario(cloud: Cloud) -> None:
        with pytest.raises(Refused):
            await cloud.store.put_bytes(KEY, BODY, DRAFT, check=mock.Mock(side_effect=Refused("")))
        assert await piece_count(cloud) == 0

    on_cloud(scenario)


def test_write_behind_a_stuck_write_times_out_and_leaves_the_queue() -> None:
    async def scenario(cloud: Cloud) -> None:
        [range_id] = (await cloud.store._containers.read(A, C)).object_ranges
        async with cloud.store.registers._locks.hold((range_id, b"o"), 1):
            with pytest.raises(Unavailable, match="concurrent writes"):
                await cloud.put("o", b"first")
        await cloud.put("o", b"second")
        assert await cloud.get("o") == b"second"

    on_cloud(scenario)


def test_slow_upload_keeps_refreshing_its_stripes_after_a_failure() -> None:
    async def slow_body() -> AsyncIterator[bytes]:
        yield bytes(STRIPE_BYTES + 1)
        await asyncio.sleep(2.5 * capacity.CACHE_S)

    async def scenario(cloud: Cloud) -> None:
        links = cloud.cluster.proxies[0].links
        cloud.fill(0, leave_bytes=100 << 20)
        space = capacity.Capacity(links)
        writer = BodyWriter(links.env, cloud.store.blobs, REPLICATED, bytes(16), space)
        with failing(cloud.store.blobs, "touch", outage()):
            body = await writer.write(slow_body(), hashed=False)
        assert list(writer._refreshed_stamps) == [body.manifest[0].blob]

    on_cloud(scenario)


@pytest.mark.parametrize("error", [Full, Unavailable])
def test_slow_reader_is_protected_although_its_first_lease_fails(error: type[Unavailable]) -> None:
    async def scenario(cloud: Cloud) -> None:
        reader = cloud.store_of(1)
        stream = reader.read(await cloud.put("o", BODY))
        await cloud.store.delete_object(KEY)
        with failing(reader.registers, "mutate", error("Injected")):
            await asyncio.sleep(8)
        assert [piece async for piece in stream] == [BODY]

    on_cloud(scenario)


def test_sweep_deletes_the_blobs_that_a_stopping_proxy_could_not_record() -> None:
    async def scenario(cloud: Cloud) -> None:
        await cloud.put("o", BODY)
        await cloud.store.delete_object(KEY)
        with failing(cloud.store.registers, "mutate", outage()):
            await cloud.store.reaper.flush(2)
        assert await piece_count(cloud) == 3
        for _ in range(3):
            await cloud.cluster.proxies[0].sweep()
        assert await piece_count(cloud) == 0

    on_cloud(scenario)


def test_reads_succeed_although_their_optional_writes_fail() -> None:
    async def scenario(cloud: Cloud) -> None:
        await cloud.put("o", BODY)
        await cloud.store.update_container(A, C, VERSIONED)
        with failing(cloud.store.registers, "mutate", Full("Injected")):
            assert await cloud.get("o") == BODY
        with failing(cloud.store.registers, "mutate", outage()):
            assert abs(await cloud.store.time.now_us() / 1e6 - now_s(cloud)) < 2

    on_cloud(scenario)


def test_container_record_is_not_served_after_its_refresh_fails() -> None:
    async def scenario(cloud: Cloud) -> None:
        await cloud.store.get_container(A, C)
        await asyncio.sleep(0.2)
        with failing(cloud.store.registers, "read", outage()):
            await cloud.store.container_attributes(A, C)
            await asyncio.sleep(0.1)
        with failing(cloud.store.registers, "read", outage()), pytest.raises(Unavailable):
            await cloud.store.container_attributes(A, C)

    on_cloud(scenario)


def test_account_listing_tolerates_a_container_that_is_deleted_meanwhile() -> None:
    async def scenario(cloud: Cloud) -> None:
        with (
            failing(cloud.store.ranges, "stats", Stale(1)),
            failing(cloud.store._containers, "info", NotFound("NoSuchContainer")),
        ):
            assert len((await cloud.store.list_containers(A, ListQuery())).rows) == 2

    on_cloud(scenario)


def test_container_is_deleted_despite_a_fence_and_a_full_disk() -> None:
    async def scenario(cloud: Cloud) -> None:
        store = cloud.store
        part = await store.put_bytes(KEY._replace(space=PARTS), BODY, DRAFT._replace(part_of=KEY))
        handle = await store._containers.read(A, C)
        await store._containers.fence(handle.object_ranges[0], 1)
        store.purge._registers = registers = mock.Mock(wraps=store.registers)
        with failing(registers, "mutate", Full("Injected")):
            await store.delete_container(A, C)
        assert await store.purge.is_orphan(handle.register(b"o", PARTS), part.record)
        await asyncio.sleep(6)
        assert await piece_count(cloud) == 0

    on_cloud(scenario)


def test_expiry_in_a_deleted_container_leaves_the_blobs_to_the_sweep() -> None:
    async def scenario(cloud: Cloud) -> None:
        store, expires_s = cloud.store, now_s(cloud) + 1
        await store.update_container(A, C, VERSIONED)
        await store.put_bytes(KEY, BODY, DRAFT._replace(expires_s=expires_s))
        register = (await store._containers.read(A, C)).register(b"o", KEY.space)
        with failing(store._containers, "with_handle", NotFound("NoSuchContainer")):
            outcome, _ = await store.expire(register, (expires_s + 1) * 10**6)
        assert not outcome.certain
        assert not (await store.registers.read(register)).exists

    on_cloud(scenario)


def test_update_of_a_long_version_rereads_a_vanished_overflow_record() -> None:
    async def scenario(cloud: Cloud) -> None:
        store, draft = cloud.store, Draft("a/old", {"meta:long": "v" * 7000}, etag="e")
        await store.update_container(A, C, VERSIONED)
        version = (await store.put_bytes(KEY, BODY, draft)).record.version_id
        await cloud.put("o", b"newer")
        new = draft._replace(content_type="a/new")
        with failing(store.records, "get_object", NotFound("NoSuchObject")):
            await store.update_object(KEY, lambda _: new, touch=False, version_id=version)
        assert (await store.get_object(KEY, version_id=version)).record.content_type == "a/new"

    on_cloud(scenario)


def test_page_check_deletes_the_pages_that_a_mutation_could_not_delete() -> None:
    async def scenario(cloud: Cloud) -> None:
        store = cloud.store
        store.pages.page_entries = 2
        await store.update_container(A, C, VERSIONED)
        for _ in range(8):
            await cloud.put("o", b"")
        with failing(store.pages._writes, "discard", outage()):
            assert len(await store.prune_versions(KEY, lambda history: history)) == 8
        assert (await store.list_objects(A, C, ListQuery(), space=VERSIONS)).rows
        await check_pages(store, A, C)
        assert not (await store.list_objects(A, C, ListQuery(), space=VERSIONS)).rows

    on_cloud(scenario)


@pytest.mark.parametrize("error", [Unavailable, NotFound])
def test_failed_split_and_merge_are_attempted_again(error: type[Unavailable | NotFound]) -> None:
    async def scenario(cloud: Cloud) -> None:
        with failing(cloud.store.splitter, "split", error("Injected")):
            for name in "abcdefghijkl":
                await cloud.put(name, b"")
                await asyncio.sleep(1)
        assert await shard_count(cloud) > 1
        with failing(cloud.store.splitter, "merge", error("Injected")):
            for name in "abcdefghijkl":
                await cloud.store.delete_object(object_name(name))
                await asyncio.sleep(1)
        assert await shard_count(cloud) == 1

    on_cloud(scenario, shard_limits=ShardLimits(rows=4, lease_s=3.0))


def test_split_of_a_container_that_is_deleted_meanwhile_retires_its_children() -> None:
    async def scenario(cloud: Cloud) -> None:
        children: list[bytes] = []

        async def delete_container(_cleanup: object, split: Split, *_: object) -> None:
            children.extend(split.children)
            for name in "ab":
                await cloud.store.delete_object(object_name(name))
            await cloud.store.delete_container(A, C)
            raise NotFound("NoSuchContainer")

        for name in "ab":
            await cloud.put(name, b"")
        [parent] = (await cloud.store._containers.read(A, C)).object_ranges
        with (
            mock.patch.object(cloud.store.splitter, "_copy_and_publish", delete_container),
            pytest.raises(NotFound),
        ):
            await cloud.store.splitter.split(A, C, parent, 2)
        await asyncio.sleep(1)
        device = cloud.cluster.nodes[0].device()
        assert [device.stats(child).stage for child in children] == [wire.RETIRED_STAGE] * 2

    on_cloud(scenario, nodes=3)


def test_changes_arrive_after_each_stage_has_failed_once() -> None:
    async def scenario(cloud: Cloud) -> None:
        watchers = Watchers(cloud.cluster)
        watchers.failure_rate = 0.0
        cloud.cluster.proxies[0].kill()
        cloud.cluster.proxies[0].start()
        await watchers.create_container(cloud.store)
        with mock.patch.object(pending_changes, "PENDING_MAX", 0), pytest.raises(Unavailable):
            await watchers.write(cloud.store, "put", "doc0", "rejected")
        changes = cloud.store.changes
        with (
            failing(changes.backlogs, "append", outage()),
            failing(changes, "recover", RuntimeError("injected")),
            failing(changes.backlogs, "oldest", outage()),
        ):
            await watchers.write(cloud.store, "put", "doc0", "accepted")
            await asyncio.sleep(20)
        await watchers.verify()
        with failing(watchers, "deliver", NotFound("NoSuchQueue")):
            await watchers.write(cloud.store, "put", "doc0", "undeliverable")
            await asyncio.sleep(1)
        assert changes.backlogs.dropped == 1

    on_cloud(scenario)


@pytest.mark.parametrize("operation", [wire.STATUS, wire.PARTITION_BLOBS])
def test_agent_rebuilds_fragments_after_failed_calls(
    operation: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(blobs, "BATCHING_TASKS_MIN", 1)

    async def scenario(cloud: Cloud) -> None:
        links, server = cloud.cluster.proxies[0].links, cloud.cluster.nodes[0].server
        assert server is not None
        blob = (await cloud.put("o", BODY * 30, "coded")).record.manifest[0].blob
        await asyncio.sleep(1)
        cloud.cluster.nodes[0].device().write_drop([blob], lambda _: None)
        assert await piece_count(cloud) == 2
        server.frames.handler = lambda peer, call: (
            peer.reply(call, wire.FAILED)
            if call.operation == operation
            else server.handle(peer, call)
        )
        task = asyncio.create_task(agent.Agent(links, cloud.store, "o0", every_s=1).run())
        await asyncio.sleep(2)
        assert await piece_count(cloud) == 3
        assert task.cancel()

    on_cloud(scenario, nodes=3)


def test_stripe_with_too_few_fragments_is_postponed_when_a_device_fails() -> None:
    async def scenario(cloud: Cloud) -> None:
        blob = (await cloud.put("o", BODY * 30, "coded")).record.manifest[0].blob
        await asyncio.sleep(1)
        for node in cloud.cluster.nodes[:2]:
            node.device().write_drop([blob], lambda _: None)
        assert await piece_count(cloud) == 1
        with failing(blobs.BlobRepair, "_has_pieces", outage()):
            assert (await cloud.cluster.proxies[0].repair()).postponed == 2
        assert await piece_count(cloud) == 1

    on_cloud(scenario, nodes=3)


def test_sweep_loop_continues_after_an_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sweep_agent, "CHECK_EVERY_S", 1)

    async def scenario(cloud: Cloud) -> None:
        links = cloud.cluster.proxies[0].links
        task = asyncio.create_task(sweep_agent.run_forever(links, lambda: True))
        with failing(OrphanSweep, "is_due", outage()):
            await asyncio.sleep(2.5 * capacity.CACHE_S)
        assert cloud.cluster.nodes[0].device().generation.number == 1
        assert task.cancel()

    on_cloud(scenario)


def test_conductor_continues_after_errors() -> None:
    async def main(world: World) -> None:
        conductor, on_progress = mock.AsyncMock(), mock.Mock()
        conductor.step.side_effect = [outage(), OSError(errno.ENOSPC, "injected"), "progress"]
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(run_conductor(conductor, 1, on_progress), 2.5)
        on_progress.assert_called_once_with("progress")

    run(main)


def test_deletion_continues_although_an_announced_ring_never_arrives() -> None:
    async def scenario(cloud: Cloud) -> None:
        with failing(discovery, "raise_if_stale", Moved(2)):
            await cloud.store.delete_container(A, C)
        with pytest.raises(NotFound):
            await cloud.store.get_container(A, C)

    on_cloud(scenario)


def test_stray_range_is_dropped_by_the_pass_after_a_failure() -> None:
    async def scenario(cloud: Cloud) -> None:
        links, tracker = cloud.cluster.proxies[0].links, TableTracker()
        [stray] = set(links.targets) - set(links.index_replicas(RANGE).targets)
        node = cloud.cluster.nodes[stray.device]
        record = Node.accept_call(b"name", ballot(1), body_parts(1))
        node.device().write_register(*record, lambda _: None)
        await asyncio.sleep(1)
        for write_errno, count in ((errno.ENOSPC, 1), (0, 0)):
            node.disk_state.write_errno = write_errno
            local = {node.number}
            await agent.run_repair_pass(links, cloud.store, Throttle(), local, tracker=tracker)
            assert node.device().stats(RANGE).stored_count == count

    on_cloud(scenario)


@pytest.mark.parametrize(("count", "length"), [(8, 1), (1, 7000)], ids=["page", "overflow"])
def test_lost_part_of_a_history_is_damage_and_not_a_deletion(count: int, length: int) -> None:
    async def scenario(cloud: Cloud) -> None:
        store, draft = cloud.store, Draft("", {"meta:long": "v" * length}, etag="e")
        store.pages.page_entries = 2
        await store.update_container(A, C, VERSIONED)
        oldest = (await store.put_bytes(KEY, b"", draft)).record.version_id
        for _ in range(count):
            await cloud.put("o", b"")
        page = await store.list_objects(A, C, ListQuery(), space=VERSIONS)
        await store.discard_objects(A, C, [row.name for row in page.rows], space=VERSIONS)
        with pytest.raises(Corrupt):
            await store.get_object(KEY, version_id=oldest)

    on_cloud(scenario)


def test_sole_replica_does_not_list_a_damaged_object_as_a_folder() -> None:
    async def main(world: World) -> None:
        cloud = Cloud(world.loop)
        cloud.cluster = SimCluster(world.loop, 1, world.faults, nodes=1, copies=1, repairing=False)
        cloud.cluster.start()
        await cloud.store.create_container(A, C, policy=None, change={})
        await cloud.put("folder/o", b"needle")
        cloud.corrupt(0, b"needle")
        await cloud.cluster.nodes[0].run_scrub()
        page = await cloud.store.list_objects(A, C, ListQuery(delimiter="/"))
        assert [row.name for row in page.rows] == ["folder/"]
        with pytest.raises(Unavailable):
            await cloud.store.list_objects(A, C, ListQuery())

    run(main)


def test_resync_deletes_a_record_that_no_other_replica_holds() -> None:
    async def scenario(cloud: Cloud) -> None:
        device = cloud.cluster.nodes[0].device()
        device.write_register(*Node.accept_call(b"name", ballot(1), body_parts(1)), lambda _: None)
        device.begin_doubt()
        links = cloud.cluster.proxies[0].links
        for is_finished in (False, True):
            await asyncio.sleep(MUTATION_DEADLINE_S + 1)
            assert device.register(RANGE, b"name") is not None
            resyncing = resync_device(links, cloud.store.registers, Throttle(), links.targets[0])
            assert await resyncing == is_finished
        assert (device.register(RANGE, b"name"), device.state.doubt) == (None, 0)

    on_cloud(scenario, nodes=3)


def test_retired_range_is_not_counted_as_empty() -> None:
    async def scenario(cloud: Cloud) -> None:
        await cloud.store._containers.fence(RANGE, wire.RETIRED_STAGE)
        with pytest.raises(Stale):
            await cloud.store.ranges.stats([(RANGE, 0)])
        with pytest.raises(Stale):
            await cloud.store.ranges._count(RANGE, 0)

    on_cloud(scenario)


def test_waiter_that_is_cancelled_as_it_gets_a_lock_passes_the_lock_on() -> None:
    async def main(world: World) -> None:
        lock = KeyedLock()
        async with lock.hold("key", 1):
            waiter = asyncio.create_task(lock.acquire("key", 9))
            await asyncio.sleep(1)
        waiter.cancel()
        await lock.acquire("key", 1)
        assert waiter.cancelled()

    run(main)


@pytest.mark.parametrize("is_recreated", [False, True])
def test_sent_write_does_not_resume_after_its_container_is_deleted(is_recreated: bool) -> None:
    async def scenario(cloud: Cloud) -> None:
        attempts: list[object] = []

        async def write(handle: object) -> None:
            attempts.append(handle)
            await cloud.store_of(1).delete_container(A, C)
            if is_recreated:
                await cloud.store_of(1).create_container(A, C, policy=None, change={})
            raise Stale(1)

        with pytest.raises(UnknownOutcome):
            await cloud.store.records.writes._resume(A, C, write, lambda: bool(attempts))
        assert len(attempts) == 1

    on_cloud(scenario)
