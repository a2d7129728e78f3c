"""Queues on three real nodes, each of which loses power in turn under load."""

from __future__ import annotations

import asyncio
import itertools
import random
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from bench.queue_clients import SqsClient
from core.errors import Refused
from ringstack.cli.cloud.env import local_variables
from ringstack.object_client.connection import Failed
from sim.chaos.cluster import LiveCluster
from sim.chaos.node import OBJECT_PORT
from tests.support import load_clock

pytestmark = [pytest.mark.slow, pytest.mark.long]

STANDARD, FIFO = "standard", "ordered.fifo"
GROUPS = {"s0": STANDARD, "s1": STANDARD, "g0": FIFO, "g1": FIFO, "g2": FIFO}
VISIBILITY_S = 5
REQUEST_TIMEOUT_S = 8
PROGRESS_TIMEOUT_S = 60
PROGRESS_COUNT = 20


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LiveCluster]:
    live = LiveCluster(tmp_path, nodes=3, zones=3, devices=1)
    try:
        live.start()
    except Refused as error:
        pytest.skip(error.message)
    yield live
    live.stop()


class Load:
    """Senders and receivers that use all nodes. A body is a group, a slash and a position."""

    def __init__(self, cluster: LiveCluster, values: dict[str, str]) -> None:
        self.clients = {
            node.name: SqsClient.from_variables(
                {**values, "AWS_ENDPOINT_URL": f"http://{node.address}:{OBJECT_PORT}"}
            )
            for node in cluster.nodes
        }
        self.reachable = list(self.clients)  # As a load balancer's health checks would report.
        self.urls: dict[str, str] = {}
        self.acknowledged: set[str] = set()
        self.received: set[str] = set()
        self.deleted: set[str] = set()
        self.successes: Counter[tuple[str, str, str]] = Counter()  # By node, queue and action.
        self.errors: Counter[str] = Counter()
        self.violations: list[str] = []
        self.is_sending = True
        self._rng = random.Random(1)
        self._next_position: Counter[str] = Counter()

    async def create_queues(self) -> None:
        for name, attributes in ((STANDARD, {}), (FIFO, {"FifoQueue": "true"})):
            reply = await self.clients["n0"].call(
                "CreateQueue", QueueName=name, Attributes=attributes
            )
            self.urls[name] = reply["QueueUrl"]

    async def call(self, queue: str, action: str, **parameters: object) -> Any:
        """Return the result from a random node, or None after a failure."""
        node = self._rng.choice(self.reachable)
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                reply = await self.clients[node].call(
                    action, QueueUrl=self.urls[queue], **parameters
                )
        except (Failed, TimeoutError) as error:
            self.errors[f"{node} {error!r}"[:200]] += 1
            await asyncio.sleep(0.1)
            return None
        self.successes[node, queue, action] += 1
        return reply

    async def send(self, group: str) -> None:
        queue = GROUPS[group]
        for position in itertools.takewhile(lambda _: self.is_sending, itertools.count()):
            body = f"{group}/{position}"
            fifo = {"MessageGroupId": group, "MessageDeduplicationId": body}
            parameters = {"MessageBody": body, **(fifo if queue == FIFO else {})}
            while await self.call(queue, "SendMessage", **parameters) is None:
                pass
            self.acknowledged.add(body)
            await asyncio.sleep(0.05)

    async def receive(self, queue: str) -> None:
        options = {"MaxNumberOfMessages": 10, "VisibilityTimeout": VISIBILITY_S}
        while True:
            reply = await self.call(queue, "ReceiveMessage", WaitTimeSeconds=1, **options)
            messages = (reply or {}).get("Messages", [])
            for message in messages:
                self._check(queue, message["Body"])
            for message in messages:
                handle = message["ReceiptHandle"]
                if await self.call(queue, "DeleteMessage", ReceiptHandle=handle) is None:
                    break
                self.deleted.add(message["Body"])

    def _check(self, queue: str, body: str) -> None:
        self.received.add(body)
        if queue != FIFO:
            return  # A repeated send may have stored a second copy.
        group, _, position = body.partition("/")
        if body in self.deleted:
            self.violations.append(f"{body} returned after its deletion")
        if int(position) > self._next_position[group]:
            self.violations.append(f"{body} overtook {group}/{self._next_position[group]}")
        self._next_position[group] = max(self._next_position[group], int(position) + 1)

    async def wait_until(self, condition) -> float:
        """Return the seconds until a condition holds."""
        began = load_clock.now_s()
        while not condition():
            assert load_clock.now_s() - began < PROGRESS_TIMEOUT_S, self.errors
            await asyncio.sleep(0.05)
        return load_clock.now_s() - began

    async def wait_for_progress(self, count: int) -> float:
        """Wait until each reachable node has served sends and deletes for both queues."""
        keys = list(itertools.product(self.reachable, self.urls, ("SendMessage", "DeleteMessage")))
        self.successes.clear()
        return await self.wait_until(lambda: all(self.successes[key] >= count for key in keys))


async def crash_each_node(cluster: LiveCluster) -> Load:
    await cluster.wait_serving()
    load = Load(cluster, await asyncio.to_thread(local_variables, cluster.nodes[0].installation))
    # The cluster is set up offline, so the master keys reach the other nodes after the start.
    key_files = [node.installation.object_keys / "1" for node in cluster.nodes]
    await load.wait_until(lambda: all(path.exists() for path in key_files))
    await load.create_queues()
    senders = [asyncio.create_task(load.send(group)) for group in GROUPS]
    receivers = [asyncio.create_task(load.receive(queue)) for queue in (STANDARD, FIFO) * 3]
    try:
        for node in cluster.nodes:
            await load.wait_for_progress(PROGRESS_COUNT)
            await asyncio.to_thread(node.crash)
            load.reachable.remove(node.name)
            print(f"without {node.name}: resumed after {await load.wait_for_progress(1):.1f} s")
            await load.wait_for_progress(PROGRESS_COUNT)
            await asyncio.to_thread(cluster.heal)
            await cluster.wait_serving()
            load.reachable.append(node.name)
        await load.wait_for_progress(PROGRESS_COUNT)
        load.is_sending = False
        await asyncio.gather(*senders)
        await load.wait_until(lambda: load.acknowledged <= load.received)
    finally:
        for task in (*senders, *receivers):
            task.cancel()
        await asyncio.gather(*senders, *receivers, return_exceptions=True)
        for client in load.clients.values():
            client.close()
    return load


def test_losing_any_node_loses_no_message_and_keeps_fifo_order(cluster: LiveCluster) -> None:
    """The nodes include the project's owner, and the first node, which runs identity."""
    with ThreadPoolExecutor(1, initializer=cluster.network.enter_hub) as hub:
        load = hub.submit(asyncio.run, crash_each_node(cluster)).result()
    print(f"{len(load.acknowledged)} messages; failed requests: {dict(load.errors)}")
    assert not load.violations
    assert load.received == load.acknowledged
