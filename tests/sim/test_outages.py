"""Store operations and background jobs, with an outage of all devices from each of their steps on.

An operation may only succeed or raise Unavailable. After the outage, repeating it must succeed.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

import pytest

from core.errors import NotFound, Unavailable
from core.rpc.frame import Frame
from core.rpc.link import FrameHandler, ServerConnection
from objectd import wire
from proxy import expirer
from sim.run import range_ballots
from store import names
from store.objects.reader_leases import LeasedStream
from store.record import PARTS, Draft, ListQuery
from tests.unit.store.cloud import A, C, Cloud, now_s, object_name, on_cloud

BODY = b"body" * 3000
CODED_BODY = BODY * 10  # A smaller body is replicated even in an erasure-coded container.
WRITES = {wire.ACCEPT, wire.ACCEPT_ALL, wire.PUT_BLOB, wire.FENCE, wire.FLOOR, wire.TOUCH}
STATUSES = {"failed": wire.FAILED, "full": wire.FULL, "moved": wire.OLD_RING}
CALLS_PER_STEP = 4  # A round has three calls, so that outages start at each position in a round.
Operation = Callable[[], Awaitable[object]]
# A story prepares the cloud, yields the operation, and then checks the result.
Story = Callable[[Cloud], AsyncIterator[Operation]]


async def run_expirer(cloud: Cloud) -> None:
    await asyncio.sleep(1000)
    links = cloud.cluster.proxies[0].links
    for target in links.targets:
        await expirer.expire_device(links, cloud.store, target, now_s(cloud))


async def overwrite_a_long_version(cloud: Cloud) -> AsyncIterator[Operation]:
    await cloud.store.update_container(A, C, {"versioning": "enabled"})
    draft = Draft("", {"meta:long": "v" * 7000}, etag="e")
    old = (await cloud.store.put_bytes(object_name("o"), BODY, draft)).record
    yield partial(cloud.store.put_bytes, object_name("o"), BODY * 2, Draft("", {}, etag="new"))
    stored = await cloud.store.get_object(object_name("o"), version_id=old.version_id)
    assert b"".join([piece async for piece in cloud.store.read(stored)]) == BODY
    assert (stored.record.attributes, await cloud.get("o")) == (old.attributes, BODY * 2)


async def read_from_differing_replicas(cloud: Cloud) -> AsyncIterator[Operation]:
    for node in cloud.cluster.nodes:
        cloud.kill(node.number)
        await cloud.put(node.name, CODED_BODY, "coded")
        node.start()
        await asyncio.sleep(1)

    async def read() -> None:
        assert (await cloud.store.count_container(A, "coded")).object_count == 3
        assert len((await cloud.store.list_objects(A, "coded", ListQuery())).rows) == 3
        stream = cloud.store.read(await cloud.store.get_object(object_name("o0", "coded")))
        assert isinstance(stream, LeasedStream)
        async with contextlib.aclosing(stream):
            assert b"".join([piece async for piece in stream]) == CODED_BODY

    yield read


async def delete_a_container_with_a_part(cloud: Cloud) -> AsyncIterator[Operation]:
    await cloud.store.put_bytes(object_name("p")._replace(space=PARTS), b"", Draft("", {}, etag=""))
    parts = names.container_range((await cloud.store.get_container(A, C)).incarnation, PARTS)

    async def delete() -> None:
        with contextlib.suppress(NotFound):  # The first attempt has deleted the container.
            await cloud.store.delete_container(A, C)

    yield delete
    await run_expirer(cloud)
    with pytest.raises(NotFound):
        await cloud.store.get_container(A, C)
    assert sum(node.device().stats(parts).live_count for node in cloud.cluster.nodes) <= 1


async def split_a_container(cloud: Cloud) -> AsyncIterator[Operation]:
    for name in "abcd":
        await cloud.put(name, name.encode())
    [parent] = (await cloud.store._containers.read(A, C)).object_ranges

    async def split() -> None:
        # A request precedes each split, and reopens a shard that an abandoned split has fenced.
        await cloud.get("a")
        await cloud.store.splitter.split(A, C, parent, 2)

    yield split
    await run_expirer(cloud)
    assert len((await cloud.store.get_container(A, C)).shards) == 2
    assert [await cloud.get(name) for name in "abcd"] == [b"a", b"b", b"c", b"d"]
    await cloud.put("e", b"e")


async def repair_a_device(cloud: Cloud) -> AsyncIterator[Operation]:
    cloud.kill(0)
    for container in (C, "coded"):
        await cloud.put("o", CODED_BODY, container)
    cloud.cluster.nodes[0].start()
    await asyncio.sleep(1)
    yield cloud.cluster.proxies[0].repair
    devices = [node.device() for node in cloud.cluster.nodes]
    assert [device.blob_count for device in devices] == [2, 2, 2]
    for range_id in devices[1].ranges():
        assert range_ballots(devices[0], range_id) == range_ballots(devices[1], range_id)


async def heal_damage(cloud: Cloud) -> AsyncIterator[Operation]:
    node = cloud.cluster.nodes[0]
    await cloud.put("blob", b"needle" + BODY)
    await cloud.put("inline", b"needle")
    await asyncio.sleep(1)
    assert cloud.corrupt(0, b"needle") == 2
    await node.run_scrub()
    assert node.device().status().damaged == 2
    yield cloud.cluster.proxies[0].heal
    assert node.device().status().damaged == 0


async def resync_a_device(cloud: Cloud) -> AsyncIterator[Operation]:
    await cloud.put("o", b"inline")
    cloud.cluster.nodes[0].device().begin_doubt()
    await cloud.cluster.proxies[0].repair()
    await asyncio.sleep(21)
    yield cloud.cluster.proxies[0].repair
    cloud.kill(1)
    assert await cloud.get("o") == b"inline"


STORIES = [
    overwrite_a_long_version,
    read_from_differing_replicas,
    delete_a_container_with_a_part,
    split_a_container,
    repair_a_device,
    resync_a_device,
]


async def meets_outage(story: Story, fault: str, calls_left: int, cloud: Cloud) -> bool:
    """Play a story, and return False if its operation ends before the outage starts."""

    def handle(handler: FrameHandler, connection: ServerConnection, call: Frame) -> None:
        nonlocal calls_left
        calls_left -= 1
        if calls_left >= 0 or (fault == "full" and call.operation not in WRITES):
            handler(connection, call)
        elif fault in STATUSES:
            connection.reply(call, STATUSES[fault])
        else:  # The call takes effect, but its reply arrives only after the outage.
            for node in cloud.cluster.nodes:
                cloud.cluster.net.block(node.name, "p0")
            handler(connection, call)

    async with contextlib.asynccontextmanager(story)(cloud) as operation:
        servers = [node.server for node in cloud.cluster.nodes if node.server]
        for server in servers:
            server.frames.handler = partial(handle, server.handle)
        with contextlib.suppress(Unavailable):
            await asyncio.wait_for(operation(), 600)
        await asyncio.sleep(70)  # Background work fails too, and the lease of a split expires.
        for server in servers:
            server.frames.handler = server.handle
        cloud.resume()
        await asyncio.sleep(1)
        await operation()
    return calls_left < 0


@pytest.mark.parametrize("fault", [*STATUSES, "timeout"])
@pytest.mark.parametrize(
    "story", [heal_damage, *(pytest.param(story, marks=pytest.mark.long) for story in STORIES)]
)
def test_operation_recovers_from_an_outage_at_each_step(
    story: Story, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Idle timers would otherwise use most of the CPU time.
    monkeypatch.setattr("sim.storage.COMMIT_INTERVAL_S", 100)
    monkeypatch.setattr("sim.storage.REOPEN_INTERVAL_S", 100)
    monkeypatch.setattr("objectd.maintenance.device_recovery.PROBE_S", (100,))
    for calls in itertools.count(0, CALLS_PER_STEP):
        if not on_cloud(partial(meets_outage, story, fault, calls), nodes=3):
            break
    assert calls > CALLS_PER_STEP
