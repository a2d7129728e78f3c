"""`ringstack bench object`: benchmarks both APIs, optionally against a peer.

Each case runs in short rounds that alternate between the targets, so that system noise affects all
of them. Every second round reverses their order, and every round opens new connections. The stored
objects are deleted at the end.
"""

from __future__ import annotations

import random
import secrets
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from typing import NamedTuple

from bench import load
from bench.figure import (
    DELETE,
    GET,
    GET_STREAM,
    HEAD,
    KIB,
    LIST,
    LIST_CHANGED,
    LISTED_NAMES,
    MIB,
    PUT,
    PUT_STREAM,
    STREAM_BYTES,
    Case,
    Figure,
    size_text,
)
from bench.load import LoadStats
from bench.quantile import percentiles_ms
from bench.target import Target
from bench.workloads import ListingWorkload, SmallObjectWorkload, StreamWorkload, Workload
from cli.object_client.connection import Response

SIZES = {"4k": 4 * KIB, "64k": 64 * KIB, "1m": MIB}
CONNECTIONS = (1, 16)
LIST_CONNECTIONS = (1, 4)
OPERATIONS = ("put", "get", "head", "delete", "list", "stream")
BODY_COUNT = 16

Announce = Callable[[str], None]


class Plan(NamedTuple):
    """The round length in seconds, rounds per case, and chosen operations and sizes."""

    seconds: float = 1.0
    rounds: int = 2
    operations: tuple[str, ...] = OPERATIONS
    sizes: tuple[str, ...] = tuple(SIZES)


class _CaseTotals:
    """The accumulated rounds of one case on one target."""

    def __init__(self) -> None:
        self.stats = LoadStats()
        self.cpu_seconds = 0.0
        self.client_cpu_seconds = 0.0

    def figure(self, target: Target, case: Case) -> Figure:
        """Return the figure for the accumulated rounds."""
        p50_ms, p99_ms = percentiles_ms(self.stats.latencies)
        return Figure(
            target.name,
            case,
            len(self.stats.latencies),
            self.stats.seconds,
            p50_ms,
            p99_ms,
            self.cpu_seconds,
            self.client_cpu_seconds,
            dict(self.stats.errors),
        )


class ObjectBench:
    """A runner of every case on every target."""

    def __init__(self, targets: Sequence[Target], plan: Plan, announce: Announce) -> None:
        self._targets = targets
        self._plan = plan
        self._announce = announce
        prefix = f"bench-{secrets.token_hex(4)}"
        self._containers = {
            target: f"{prefix}-{number}" for number, target in enumerate(self._targets)
        }
        self._bodies = {
            size: [random.Random(size + number).randbytes(size) for number in range(BODY_COUNT)]
            for size in SIZES.values()
        }

    async def run(self) -> list[Figure]:
        """Run all cases and return their figures, or raise Failed for an unusable target."""
        async with AsyncExitStack() as stack:
            for target in self._targets:
                await stack.enter_async_context(target.client)
            try:
                return await self._run()
            finally:
                await self._clean_up()

    async def _run(self) -> list[Figure]:
        for target, container in self._containers.items():
            (await target.client.create_container(container)).expect()
        figures: list[Figure] = []
        for size in map(SIZES.__getitem__, self._plan.sizes):
            for connections in CONNECTIONS:
                workloads = {
                    target: self._small_workload(target, size, connections)
                    for target in self._targets
                }
                cases = [Case(name, size, connections) for name in self._small_operations()]
                figures += await self._run_cases(cases, workloads)
        selected = self._plan.operations
        if "stream" in selected:
            streams = {t: StreamWorkload(t, c, STREAM_BYTES) for t, c in self._containers.items()}
            cases = [Case(name, STREAM_BYTES, 1) for name in (PUT_STREAM, GET_STREAM)]
            figures += await self._run_cases(cases, streams)
        if "list" in selected:
            listings = {
                t: ListingWorkload(t, f"{c}-list", LISTED_NAMES)
                for t, c in self._containers.items()
            }
            cases = [Case(LIST, LISTED_NAMES, connections) for connections in LIST_CONNECTIONS]
            cases.append(Case(LIST_CHANGED, LISTED_NAMES, 1))
            figures += await self._run_cases(cases, listings)
        return figures

    async def _clean_up(self) -> None:
        self._announce("cleaning up")
        for target, container in self._containers.items():
            if not target.disposable:
                await remove_container(target, container)
                await remove_container(target, f"{container}-list")

    def _small_workload(self, target: Target, size: int, connections: int) -> SmallObjectWorkload:
        return SmallObjectWorkload(
            target,
            self._containers[target],
            self._bodies[size],
            prefix=f"{size_text(size).replace(' ', '')}-{connections}",
            seed=connections,
        )

    def _small_operations(self) -> list[str]:
        """Return the selected operations in dependency order, starting with PUT."""
        selected = [name for name in (GET, HEAD, DELETE) if name.lower() in self._plan.operations]
        return [PUT, *selected] if selected or "put" in self._plan.operations else []

    async def _run_cases(
        self, cases: Sequence[Case], workloads: Mapping[Target, Workload]
    ) -> list[Figure]:
        if not cases:
            return []
        for target, workload in workloads.items():
            self._announce(f"preparing {target.name}")
            await workload.prepare()
        figures = []
        for case in cases:
            totals = {target: _CaseTotals() for target in workloads}
            for number in range(self._plan.rounds):
                order = list(workloads) if number % 2 == 0 else list(workloads)[::-1]
                for target in order:
                    self._announce(f"{case.title}, concurrency {case.connections}, {target.name}")
                    await self._run_round(target, workloads[target], case, totals[target])
            figures += [totals[target].figure(target, case) for target in workloads]
        return figures

    async def _run_round(
        self, target: Target, workload: Workload, case: Case, total: _CaseTotals
    ) -> None:
        target.client.disconnect()
        cpu, client_cpu = target.cpu_seconds(), time.process_time()
        stats = await workload.round(case, self._plan.seconds)
        total.client_cpu_seconds += time.process_time() - client_cpu
        total.cpu_seconds += target.cpu_seconds() - cpu
        total.stats.add(stats)


async def remove_container(target: Target, container: str) -> None:
    """Empty and delete a container if it exists, or raise Failed."""
    client = target.client
    first = await client.page(container, limit=1)
    if first.status == 404:
        return
    names = [entry.name for entry in await client.list(container)]

    async def delete(number: int) -> Response:
        return (await client.delete(container, names[number])).expect()

    await load.run(
        delete, lambda *_: None, iter(range(len(names))), connections=CONNECTIONS[-1], seconds=600
    )
    (await client.remove_container(container)).expect(204, 404)
