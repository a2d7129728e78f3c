"""The queue benchmark: sends, and receives with deletes, of distinct 1 KiB messages.

Servers are measured one after another, so that one server's background work cannot slow another.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import statistics
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, NamedTuple

import uvloop

from bench.figure import RINGSTACK
from bench.peers.queues import PEERS, ElasticMqPeer
from bench.processes import cpu_seconds, memory_bytes
from bench.quantile import percentiles_ms
from bench.queue_clients import QueueClient, SqsClient
from bench.results.report import show_table
from core.installation import Installation
from ringstack.cli.cloud.env import local_variables
from ringstack.object_client.connection import Failed

BODY_BYTES = 1024
CLIENT_COUNTS = (1, 32)
SEND, CONSUME = "send", "receive+delete"
RINGSTACK_SYNCS = "Every send, receive and delete, on a majority of the replicas."


class Server(NamedTuple):
    """A running server. `pids` are the roots of its process trees."""

    name: str
    syncs: str
    client: QueueClient
    pids: list[int]
    warm_up_factor: int = 1


class Round(NamedTuple):
    """The measurements of one case during one interval. Times are in seconds."""

    latencies: list[float]
    seconds: float
    server_cpu_s: float
    client_cpu_s: float


class Result(NamedTuple):
    """One case on one server. `rate` is the median of the rounds, and CPU times are per message."""

    server: str
    operation: str
    clients: int
    rate: float
    p50_ms: float
    p99_ms: float
    cpu_ms: float
    client_cpu_ms: float


class QueueReport(NamedTuple):
    """The results, and the sync behaviour and the memory of each server by name."""

    results: list[Result]
    syncs: dict[str, str]
    memory_bytes: dict[str, int]

    def to_json(self) -> dict[str, Any]:
        """Return the report as plain data."""
        return {**self._asdict(), "results": [result._asdict() for result in self.results]}


def random_body() -> str:
    """Return a new body. The engine would store equal bodies in one log entry only once."""
    return os.urandom(BODY_BYTES // 2).hex()


class Load:
    """Closed-loop clients of one queue, which verify that each body arrives exactly once."""

    def __init__(self, server: Server, queue: str) -> None:
        self._server = server
        self._queue = queue
        self._waiting: set[str] = set()

    async def send(self, clients: int, seconds: float) -> Round:
        """Send messages for `seconds`."""
        return await self._run(self._send, clients, seconds, float("inf"))

    async def consume(self, clients: int, seconds: float) -> Round:
        """Receive and delete messages for `seconds`, or until the queue is empty."""
        return await self._run(self._consume, clients, seconds, len(self._waiting))

    async def _send(self) -> None:
        body = random_body()
        await self._server.client.send(self._queue, body)
        self._waiting.add(body)

    async def _consume(self) -> None:
        body = await self._server.client.consume(self._queue)
        if body not in self._waiting:
            raise Failed("WrongBody", f"{self._server.name} delivered a wrong or deleted message")
        self._waiting.remove(body)

    async def _run(
        self, step: Callable[[], Awaitable[None]], clients: int, seconds: float, remaining: float
    ) -> Round:
        latencies: list[float] = []

        async def run_client() -> None:
            nonlocal remaining
            while remaining > 0 and (step_began := time.perf_counter()) < began + seconds:
                remaining -= 1
                await step()
                latencies.append(time.perf_counter() - step_began)

        server_cpu_s = cpu_seconds(self._server.pids)
        client_cpu_s, began = time.process_time(), time.perf_counter()
        await asyncio.gather(*(run_client() for _ in range(clients)))
        elapsed_s, client_cpu_s = time.perf_counter() - began, time.process_time() - client_cpu_s
        server_cpu_s = cpu_seconds(self._server.pids) - server_cpu_s
        return Round(latencies, elapsed_s, server_cpu_s, client_cpu_s)


def summarize(server: str, operation: str, clients: int, rounds: Sequence[Round]) -> Result:
    """Combine the rounds of one case."""
    latencies = [latency for one_round in rounds for latency in one_round.latencies]
    return Result(
        server,
        operation,
        clients,
        statistics.median(len(one_round.latencies) / one_round.seconds for one_round in rounds),
        *percentiles_ms(latencies),
        sum(one_round.server_cpu_s for one_round in rounds) * 1000 / len(latencies),
        sum(one_round.client_cpu_s for one_round in rounds) * 1000 / len(latencies),
    )


async def measure(server: Server, report: QueueReport, *, seconds: float, rounds: int) -> None:
    """Warm a server up, measure every case and add the results to `report`, or raise Failed."""
    queue = await server.client.create(f"bench-{secrets.token_hex(6)}")
    try:
        load = Load(server, queue)
        for _ in range(server.warm_up_factor):
            await load.send(max(CLIENT_COUNTS), seconds / 2)
            await load.consume(max(CLIENT_COUNTS), seconds / 2)
        for clients in reversed(CLIENT_COUNTS):
            pairs = [
                (await load.send(clients, seconds), await load.consume(clients, seconds))
                for _ in range(rounds)
            ]
            for operation, measured in zip((SEND, CONSUME), zip(*pairs, strict=True), strict=True):
                report.results.append(summarize(server.name, operation, clients, measured))
        report.syncs[server.name] = server.syncs
        report.memory_bytes[server.name] = memory_bytes(server.pids)
    finally:
        await server.client.remove(queue)
        server.client.close()


def server_of(installation: Installation) -> Server:
    """Return the SQS API of a cloud, or raise Failed if the cloud is not running."""
    pid = installation.supervisor_pid()
    if pid is None:
        raise Failed(
            "NotRunning", f"the cloud in {installation.data} is not running; run `ringstack up`"
        )
    client = SqsClient.from_variables(local_variables(installation))
    return Server(RINGSTACK, RINGSTACK_SYNCS, client, [pid])


def run(
    cloud: AbstractContextManager[Installation],
    peer_directories: dict[str, Path],
    announce: Callable[[str], None],
    *,
    install: bool,
    seconds: float,
    rounds: int,
) -> QueueReport:
    """Measure the peers, which are keys of PEERS, and then the cloud. Raise Failed on any error."""
    if install and "elasticmq" in peer_directories:
        announce("downloading ElasticMQ")
        ElasticMqPeer.install()
    report = QueueReport([], {}, {})
    for peer in [PEERS[name](directory) for name, directory in peer_directories.items()]:
        announce(f"measuring {peer.name}")
        with peer:
            server = Server(peer.name, peer.syncs, peer.client(), peer.pids, peer.warm_up_factor)
            uvloop.run(measure(server, report, seconds=seconds, rounds=rounds))
    announce(f"measuring {RINGSTACK}")
    with cloud as installation:
        uvloop.run(measure(server_of(installation), report, seconds=seconds, rounds=rounds))
    return report


def show(report: QueueReport) -> None:
    """Print the report as tables."""
    results = sorted(report.results, key=lambda result: (result.operation != SEND, result.clients))
    rows = [
        [
            f"{result.operation} x{result.clients}",
            result.server,
            f"{result.rate:,.0f}",
            *(f"{ms:.2f}" for ms in (result.p50_ms, result.p99_ms, result.cpu_ms)),
        ]
        for result in results
    ]
    headers = ["case and clients", "server", "per second", "p50 ms", "p99 ms", "CPU ms"]
    show_table("Messages of 1 KiB", headers, rows)
    for name, syncs in report.syncs.items():
        print(f"{name} ({report.memory_bytes[name] / 2**20:.0f} MiB) syncs: {syncs}")
