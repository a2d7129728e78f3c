"""The performance targets of the queue service, on a real cloud. `pytest -s` shows the numbers."""

from __future__ import annotations

import asyncio
import json
import statistics
import time
from collections.abc import Awaitable, Callable, Iterator

import pytest
import uvloop

from bench import queues
from bench.queue_clients import SqsClient
from core.installation import Installation
from core.real import RealEnv
from core.rpc.queue_wire import ACCOUNT
from store.cluster_store import ClusterStore
from store.connect import connect
from store.log_objects import StoreObjects
from store.record import ListQuery
from tests.support import load_clock
from tests.support.running_cloud import RunningCloud, kill, wait_for_exit

pytestmark = [pytest.mark.slow, pytest.mark.long]

CLIENTS = 32
BACKLOG = 100_000
BATCH = 10
CLEANUP_TIMEOUT_S = 90


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    running = RunningCloud(tmp_path_factory.mktemp("queues") / "data")
    running.up(guests=True)
    yield running
    running.end()


def with_queue(cloud: RunningCloud, work: Callable[[SqsClient, str], Awaitable[None]]) -> None:
    async def run() -> None:
        client = SqsClient.from_variables(cloud.env)
        try:
            url = await client.create(work.__name__)
            try:
                await work(client, url)
            finally:  # A later test measures the space of all queues.
                await client.remove(url)
        finally:
            client.close()

    uvloop.run(run())


async def stored_bytes(cloud: RunningCloud) -> int:
    """Return the size of all queue logs."""
    cluster = connect(Installation(cloud.data), RealEnv())
    try:
        await cluster.wait_up(5)
        store = ClusterStore(cluster)
        names = await StoreObjects(store, ACCOUNT).volumes("", 10)
        query = ListQuery(limit=10_000)
        pages = [await store.list_objects(ACCOUNT, name, query) for name in names]
        return sum(row.summary.size for page in pages for row in page.rows)
    finally:
        cluster.close()


def test_long_poll_wakes_within_50_ms(cloud: RunningCloud) -> None:
    async def wake(client: SqsClient, url: str) -> None:
        delays_ms = []
        for _ in range(40):
            receive = client.call("ReceiveMessage", QueueUrl=url, WaitTimeSeconds=20)
            poll = asyncio.create_task(receive)
            await asyncio.sleep(0.1)
            began = time.perf_counter()
            send = asyncio.create_task(client.send(url, queues.random_body()))
            assert (await poll)["Messages"]
            delays_ms.append((time.perf_counter() - began) * 1000)
            await send
        median_ms = statistics.median(delays_ms)
        print(f"from send to receiver: median {median_ms:.1f} ms, longest {max(delays_ms):.1f} ms")
        assert median_ms < 50

    with_queue(cloud, wake)


def test_load_at_most_doubles_the_time_of_network_create(cloud: RunningCloud) -> None:
    def create_networks_s() -> float:
        times = []
        for _ in range(5):
            began = time.perf_counter()
            cloud.run("openstack", "network", "create", "probe")
            times.append(time.perf_counter() - began)
        return statistics.median(times)

    async def flood(client: SqsClient, url: str) -> None:
        idle_s = create_networks_s()
        load = queues.Load(queues.Server("cloud", "", client, []), url)
        loaded = asyncio.create_task(asyncio.to_thread(create_networks_s))
        while not loaded.done():
            await load.send(CLIENTS, 1)
        print(f"network create: {idle_s:.2f} s idle, {loaded.result():.2f} s under load")
        assert loaded.result() <= 2 * idle_s

    with_queue(cloud, flood)


def test_backlog_restarts_within_5_s_and_frees_its_space(cloud: RunningCloud) -> None:
    async def backlog(client: SqsClient, url: str) -> None:
        batches = iter(range(BACKLOG // BATCH))

        async def fill() -> None:
            for _ in batches:
                entries = [
                    {"Id": str(n), "MessageBody": queues.random_body()} for n in range(BATCH)
                ]
                reply = await client.call("SendMessageBatch", QueueUrl=url, Entries=entries)
                assert len(reply["Successful"]) == BATCH

        async def drain() -> None:
            options = {"QueueUrl": url, "MaxNumberOfMessages": BATCH}
            while received := (await client.call("ReceiveMessage", **options)).get("Messages"):
                handles = enumerate(message["ReceiptHandle"] for message in received)
                entries = [{"Id": str(n), "ReceiptHandle": handle} for n, handle in handles]
                await client.call("DeleteMessageBatch", QueueUrl=url, Entries=entries)

        await asyncio.gather(*(fill() for _ in range(CLIENTS)))
        pid = cloud.pid("queued")
        began = load_clock.now_s()
        kill(pid)
        wait_for_exit(pid)
        await asyncio.sleep(0.05)  # Lets the proxy notice the closed connection.
        await client.consume(url)
        restart_s = load_clock.now_s() - began
        full_bytes = await stored_bytes(cloud)
        print(f"restart with {BACKLOG} messages in {full_bytes} bytes: {restart_s:.1f} s")
        assert restart_s < 5
        assert full_bytes > BACKLOG * queues.BODY_BYTES
        await asyncio.gather(*(drain() for _ in range(CLIENTS)))
        began = load_clock.now_s()
        while (size := await stored_bytes(cloud)) > full_bytes / 1000:
            assert load_clock.now_s() - began < CLEANUP_TIMEOUT_S, size
            await asyncio.sleep(1)
        print(f"{size} bytes remain {load_clock.now_s() - began:.0f} s after the last delete")

    with_queue(cloud, backlog)


def test_benchmark_reports_every_case(cloud: RunningCloud) -> None:
    options = ("--seconds", "0.2", "--rounds", "1", "--json")
    results = json.loads(cloud.command("bench", "queue", *options))["results"]
    assert [result["rate"] > 0 for result in results] == [True] * 4
