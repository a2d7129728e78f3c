"""`ringstack bench object`: benchmarks both APIs, optionally against peers.

Each case runs in short rounds that alternate between the targets, so that system noise affects all
of them. Their order rotates from round to round. Each round opens new connections. After a round,
the benchmark waits for the target's write-back and background work. The stored objects are deleted
at the end.
"""

from __future__ import annotations

import asyncio
import os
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
    GET_FIRST,
    GET_STREAM,
    GET_STREAM_AGAIN,
    HEAD,
    HEAD_FIRST,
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
from bench.workloads import (
    LISTED_BYTES,
    ListingWorkload,
    SmallObjectWorkload,
    StreamWorkload,
    Workload,
)
from ringstack.object_client.connection import Failed, Response

SIZES = {"4k": 4 * KIB, "64k": 64 * KIB, "1m": MIB}
CONNECTIONS = (1, 16)
LIST_CONNECTIONS = (1, 4)
OPERATIONS = ("put", "get", "head", "delete", "list", "stream", "first-read")
BODY_COUNT = 16
WARM_UP_PUTS = 16  # A new SeaweedFS delays its second PUT by more than ten seconds.
READY_TIMEOUT_S = 30.0
IDLE_INTERVAL_S = 0.05
IDLE_CPU_S = 0.015  # One clock tick per interval still counts as idle.
IDLE_TIMEOUT_S = 0.5

Announce = Callable[[str], None]


class Plan(NamedTuple):
    """The round length in seconds, rounds per case, and chosen operations and sizes.

    With `all_cases` off, sizes above 4 KiB run only PUT and GET at 16 connections, and listings
    run only on one connection.
    """

    seconds: float = 1.0
    rounds: int = 3
    operations: tuple[str, ...] = OPERATIONS
    sizes: tuple[str, ...] = tuple(SIZES)
    all_cases: bool = True


class _CaseTotals:
    """The accumulated rounds of one case on one target."""

    def __init__(self) -> None:
        self.stats = LoadStats()
        self.round_rates: list[float] = []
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
            tuple(self.round_rates),
        )


class ObjectBench:
    """A runner of every case on every target.

    `memory_bytes` holds each target's highest memory use at the end of a case, by name.
    """

    def __init__(self, targets: Sequence[Target], plan: Plan, announce: Announce) -> None:
        self._targets = targets
        self._plan = plan
        self._announce = announce
        self.memory_bytes = {target.name: target.memory_bytes() for target in targets}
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
        # Freeing a large block raises glibc's thresholds for returning memory (mallopt(3)), so
        # the client reuses its buffers instead of taking page faults for every large body.
        bytes(31 * MIB)
        async with AsyncExitStack() as stack:
            for target in self._targets:
                await stack.enter_async_context(target.client)
            try:
                return await self._run()
            finally:
                await self._clean_up()

    async def _run(self) -> list[Figure]:
        for target, container in self._containers.items():
            await create_first_container(target, container)
        figures: list[Figure] = []
        for size in map(SIZES.__getitem__, self._plan.sizes):
            for connections in CONNECTIONS:
                workloads = {
                    target: self._small_workload(target, size, connections)
                    for target in self._targets
                }
                figures += await self._run_cases(self._small_cases(size, connections), workloads)
        if "stream" in self._plan.operations:
            streams = {t: StreamWorkload(t, c, STREAM_BYTES) for t, c in self._containers.items()}
            operations = (PUT_STREAM, GET_STREAM, GET_STREAM_AGAIN)
            # Each object is read directly after its upload. Some machines drop idle pages from the
            # page cache, so a later read would depend on how long the other stores took.
            cases = [Case(name, STREAM_BYTES, 1) for name in operations]
            figures += await self._run_together(cases, streams)
        return figures + await self._run_listed_objects()

    async def _run_listed_objects(self) -> list[Figure]:
        """Run the listings and the first reads, which share one container."""
        selected = self._plan.operations
        listings = {
            target: ListingWorkload(
                target, f"{container}-list", LISTED_NAMES, rounds=self._plan.rounds
            )
            for target, container in self._containers.items()
        }
        # First reads need real objects, and a server that the benchmark may restart.
        readers = {
            target: workload
            for target, workload in listings.items()
            if "first-read" in selected and target.disposable and target.fill_listing is None
        }
        figures = []
        if "list" in selected:
            counts = LIST_CONNECTIONS if self._plan.all_cases else LIST_CONNECTIONS[:1]
            cases = [Case(LIST, LISTED_NAMES, connections) for connections in counts]
            figures += await self._run_cases(
                [*cases, Case(LIST_CHANGED, LISTED_NAMES, 1)], listings
            )
        else:
            await self._prepare(readers)
        for connections in CONNECTIONS:
            for operation in (GET_FIRST, HEAD_FIRST):
                for workload in readers.values():
                    await workload.reset_reads()
                figures += await self._run_together(
                    [Case(operation, LISTED_BYTES, connections)], readers
                )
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
            rounds=self._plan.rounds,
        )

    def _small_cases(self, size: int, connections: int) -> list[Case]:
        """Return the selected cases in dependency order, starting with PUT."""
        operations: tuple[str, ...] = (GET, HEAD, DELETE)
        if not self._plan.all_cases and size > SIZES["4k"]:
            if connections != CONNECTIONS[-1]:
                return []
            operations = (GET,)
        selected = [name for name in operations if name.lower() in self._plan.operations]
        if not selected and "put" not in self._plan.operations:
            return []
        return [Case(name, size, connections) for name in (PUT, *selected)]

    async def _prepare(self, workloads: Mapping[Target, Workload]) -> None:
        for target, workload in workloads.items():
            self._announce(f"preparing {target.name}")
            await workload.prepare()

    async def _run_cases(
        self, cases: Sequence[Case], workloads: Mapping[Target, Workload]
    ) -> list[Figure]:
        if cases:
            await self._prepare(workloads)
        return [figure for case in cases for figure in await self._run_together([case], workloads)]

    async def _run_together(
        self, cases: Sequence[Case], workloads: Mapping[Target, Workload]
    ) -> list[Figure]:
        """Run the rounds. In each round, a target runs all `cases` before the next target."""
        totals = {(case, target): _CaseTotals() for case in cases for target in workloads}
        for number in range(self._plan.rounds):
            for target in rotated(list(workloads), number):
                for case in cases:
                    self._announce(f"{case.title}, concurrency {case.connections}, {target.name}")
                    await self._run_round(target, workloads[target], case, totals[case, target])
        for target in workloads:
            highest = max(self.memory_bytes[target.name], target.memory_bytes())
            self.memory_bytes[target.name] = highest
        return [total.figure(target, case) for (case, target), total in totals.items()]

    async def _run_round(
        self, target: Target, workload: Workload, case: Case, total: _CaseTotals
    ) -> None:
        target.client.disconnect()
        cpu, client_cpu = target.cpu_seconds(), time.process_time()
        stats = await workload.round(case, self._plan.seconds)
        total.client_cpu_seconds += time.process_time() - client_cpu
        total.cpu_seconds += target.cpu_seconds() - cpu
        total.stats.add(stats)
        if stats.latencies or stats.errors:  # A round without objects to use has no rate.
            total.round_rates.append(case.rate(len(stats.latencies), stats.seconds))
        await wait_until_idle(target)


def rotated(targets: list[Target], round_number: int) -> list[Target]:
    """Return the order of the targets in a round. Each round starts one target later."""
    first = round_number % len(targets) if targets else 0
    return targets[first:] + targets[:first]


async def wait_until_idle(target: Target) -> None:
    """Flush unsynced data and wait briefly for background work, which slows other targets."""
    await asyncio.to_thread(os.sync)
    deadline = time.monotonic() + IDLE_TIMEOUT_S
    while time.monotonic() < deadline:
        cpu_before_s = target.cpu_seconds()
        await asyncio.sleep(IDLE_INTERVAL_S)
        if target.cpu_seconds() - cpu_before_s < IDLE_CPU_S:
            return


async def create_first_container(target: Target, container: str) -> None:
    """Create a container with a few objects, or raise Failed.

    A peer listens before all of its servers have joined, so failures are retried for a while.
    """
    deadline = time.monotonic() + (READY_TIMEOUT_S if target.disposable else 0)
    while True:
        try:
            (await target.client.create_container(container)).expect(200, 201, 202, 409)
            for number in range(WARM_UP_PUTS):
                body = bytes(LISTED_BYTES)
                (await target.client.put(container, f"warm-up-{number}", body)).expect()
        except Failed as error:
            if time.monotonic() >= deadline:
                raise Failed("NotReady", f"{target.name} accepts no writes: {error}") from error
            await asyncio.sleep(0.2)
        else:
            return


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
