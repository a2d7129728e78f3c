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
from contextlib import AsyncExitStack, ExitStack
from typing import NamedTuple, TypeVar

from bench import load
from bench.figure import (
    DELETE,
    GET,
    GET_STREAM,
    GET_STREAM_AGAIN,
    GET_UNIFORM,
    GET_ZIPF,
    HEAD,
    KIB,
    LARGE_BUCKET_OPERATIONS,
    LIST,
    LIST_CHANGED,
    LISTED_NAMES,
    MIB,
    MIXED,
    PUT,
    PUT_STREAM,
    RINGSTACK,
    STREAM_BYTES,
    Case,
    Figure,
    Fill,
    size_text,
)
from bench.load import LoadStats
from bench.quantile import percentiles_ms
from bench.target import Target
from bench.workloads import (
    LISTED_BYTES,
    FilledWorkload,
    LargeBucketWorkload,
    ListingWorkload,
    SmallObjectWorkload,
    StreamWorkload,
    Workload,
)
from core.limits import SHARD_ROWS
from ringstack.object_client.connection import Failed, Response

SIZES = {"4k": 4 * KIB, "64k": 64 * KIB, "1m": MIB}
CONNECTIONS = (1, 16)
LIST_CONNECTIONS = (1, 4)
OPERATIONS = ("put", "get", "head", "delete", "list", "stream", "large-bucket", "mixed")
BODY_COUNT = 16
WARM_UP_PUTS = 16  # A new SeaweedFS delays its second PUT by more than ten seconds.
READY_TIMEOUT_S = 30.0
IDLE_INTERVAL_S = 0.05
IDLE_CPU_S = 0.015  # One clock tick per interval still counts as idle.
IDLE_TIMEOUT_S = 0.5
FILL_BATCH = 2500
SETTLE_INTERVAL_S, SETTLE_TIMEOUT_S, SETTLED_CORES = 2.0, 600.0, 0.15
SETTLED_S = 60.0  # After a split. Devices look for segments to compact twice in this time.

Announce = Callable[[str], None]
W = TypeVar("W", bound=FilledWorkload)


class Plan(NamedTuple):
    """The round length in seconds, rounds per case, and chosen operations and sizes.

    With `all_cases` off, sizes above 4 KiB run only PUT and GET at 16 connections, and listings
    run only on one connection. In the large bucket of `objects` objects, only GET then runs on one
    connection. `delay_ms` is the one-way delay between nodes. Unless `peer_objects` is 0, it limits
    the size of the peers' large buckets.
    """

    seconds: float = 1.0
    rounds: int = 3
    operations: tuple[str, ...] = OPERATIONS
    sizes: tuple[str, ...] = tuple(SIZES)
    all_cases: bool = True
    objects: int = 100_000
    nodes: int = 1
    delay_ms: float = 0
    peer_objects: int = 0

    def objects_of(self, target_name: str) -> int:
        """Return the size of a target's large bucket."""
        is_limited = self.peer_objects and not target_name.startswith(RINGSTACK)
        return min(self.objects, self.peer_objects) if is_limited else self.objects


class _CaseTotals:
    """The accumulated rounds of one case on one target."""

    def __init__(self) -> None:
        self.stats = LoadStats()
        self.round_rates: list[float] = []
        self.link_bytes = 0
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
            self.link_bytes if target.network else None,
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
        self.fills: list[Fill] = []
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
        if "list" in self._plan.operations:
            figures += await self._run_listings()
        return figures + await self._run_large_bucket()

    async def _run_listings(self) -> list[Figure]:
        sizes = dict.fromkeys(self._targets, LISTED_NAMES)
        listings = await self._fill(ListingWorkload, "list", sizes)
        for workload in listings.values():
            await workload.verify()
        counts = LIST_CONNECTIONS if self._plan.all_cases else LIST_CONNECTIONS[:1]
        cases = [Case(LIST, LISTED_NAMES, connections) for connections in counts]
        return await self._run_cases([*cases, Case(LIST_CHANGED, LISTED_NAMES, 1)], listings)

    async def _run_large_bucket(self) -> list[Figure]:
        plan = self._plan
        cases = [
            Case(operation, LISTED_BYTES, connections)
            for operation in LARGE_BUCKET_OPERATIONS
            if ("mixed" if operation == MIXED else "large-bucket") in plan.operations
            for connections in CONNECTIONS
            if plan.all_cases or connections > 1 or operation in {GET_UNIFORM, GET_ZIPF}
        ]
        # Filling OpenStack Swift, or emptying the bucket of a permanent store, takes too long.
        targets = [each for each in self._targets if each.disposable and not each.fill_listing]
        if not cases or not targets:
            return []
        sizes = {target: plan.objects_of(target.name) for target in targets}
        buckets = await self._fill(LargeBucketWorkload, "large", sizes)
        self._announce("warming up")
        await asyncio.gather(*(workload.warm_up() for workload in buckets.values()))
        return await self._run_cases(cases, buckets)

    async def _fill(
        self, workload_type: type[W], suffix: str, sizes: Mapping[Target, int]
    ) -> dict[Target, W]:
        """Fill a new container on each target, wait for background work and return the workloads.

        The targets take turns, so that their data has the same age in the page cache.
        """
        workloads = {}
        with ExitStack() as stack:
            for target, objects in sizes.items():
                container = f"{self._containers[target]}-{suffix}"
                (await target.client.create_container(container)).expect()
                workloads[target] = workload_type(target, container, objects)
                stack.enter_context(target.bulk_loading())
            turns = -(-max(sizes.values()) // FILL_BATCH)
            for turn in range(turns):
                rates = []
                for target, workload in workloads.items():
                    stop = sizes[target] * (turn + 1) // turns
                    await workload.fill(range(sizes[target] * turn // turns, stop))
                    if workload.fill_seconds:
                        rates.append(f"{target.name} {stop / workload.fill_seconds:.0f}/s")
                self._announce(f"filled {(turn + 1) / turns:.0%}: {', '.join(rates)}")
        self._announce("waiting for background work")
        has_split = max(sizes.values()) >= SHARD_ROWS
        cores = await wait_until_settled(list(sizes), SETTLED_S if has_split else SETTLE_INTERVAL_S)
        self.fills += [
            Fill(target.name, sizes[target], each.fill_seconds, dict(each.retries), cores[target])
            for target, each in workloads.items()
        ]
        return workloads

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

    async def _run_cases(
        self, cases: Sequence[Case], workloads: Mapping[Target, Workload]
    ) -> list[Figure]:
        return [figure for case in cases for figure in await self._run_together([case], workloads)]

    async def _run_together(
        self, cases: Sequence[Case], workloads: Mapping[Target, Workload]
    ) -> list[Figure]:
        """Run the rounds. In each round, a target runs all `cases` before the next target."""
        self._announce(f"{cases[0].title}, concurrency {cases[0].connections}")
        totals = {(case, target): _CaseTotals() for case in cases for target in workloads}
        for number in range(self._plan.rounds):
            for target in rotated(list(workloads), number):
                for case in cases:
                    await self._run_round(target, workloads[target], case, totals[case, target])
        for target in workloads:
            highest = max(self.memory_bytes[target.name], target.memory_bytes())
            self.memory_bytes[target.name] = highest
        return [total.figure(target, case) for (case, target), total in totals.items()]

    async def _run_round(
        self, target: Target, workload: Workload, case: Case, total: _CaseTotals
    ) -> None:
        target.client.disconnect()
        link_bytes = target.link_bytes()
        cpu, client_cpu = target.cpu_seconds(), time.process_time()
        stats = await workload.round(case, self._plan.seconds)
        total.client_cpu_seconds += time.process_time() - client_cpu
        total.cpu_seconds += target.cpu_seconds() - cpu
        total.stats.add(stats)
        if stats.latencies or stats.errors:  # A round without objects to use has no rate.
            total.round_rates.append(case.rate(len(stats.latencies), stats.seconds))
        await wait_until_idle(target)
        total.link_bytes += target.link_bytes() - link_bytes  # Includes the slowest replica.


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


async def wait_until_settled(targets: Sequence[Target], interval_s: float) -> dict[Target, float]:
    """Wait for `interval_s` without background work, and return the cores that each target uses."""
    await asyncio.to_thread(os.sync)
    deadline = time.monotonic() + SETTLE_TIMEOUT_S
    while True:
        before_s = {target: target.cpu_seconds() for target in targets}
        await asyncio.sleep(interval_s)
        cores = {t: (t.cpu_seconds() - before_s[t]) / interval_s for t in targets}
        if max(cores.values()) < SETTLED_CORES or time.monotonic() > deadline:
            return cores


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
