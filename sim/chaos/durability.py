"""Durability test (`ringstack check durable`): injects faults in turn under load.

After each fault, the test heals the cluster and measures the time until every partition is fully
replicated. It compares objects with the acknowledged writes, checks the history of the contending
clients, and runs `ringstack fsck`.

A fault passes if no acknowledged write was lost, no wrong data was read and no deleted object
reappeared. In addition, no operation may exceed the error window, and the cluster must return to
full replication.
"""

from __future__ import annotations

import asyncio
import http.client
import json
import random
from collections.abc import Callable, Sequence
from typing import Any
from urllib.parse import urlsplit

import msgspec

from core.errors import RingstackError, Unavailable
from ringstack.object_client.clients import S3Client
from sim import linearizability
from sim.chaos.cluster import Health, LiveCluster
from sim.chaos.faults import FaultInjector
from sim.chaos.load import BUCKETS, Load, PhaseStats
from sim.chaos.workload import CONTAINER, Endpoints, LiveClient
from sim.history import History

POLL_S = 2.0
QUIET_S = 0.5
FSCK_TIMEOUT_S = 600.0
STEADY_POLLS = 3  # Consecutive health polls without a change.
POST_HEAL_S = 5.0  # Load time after healing that still counts towards the fault's error window.
Progress = Callable[[str], None]


class Options(msgspec.Struct, frozen=True):
    """Test options. Times are in seconds."""

    objects: int
    seed: int
    hold_s: float = 15.0
    window_s: float = 5.0
    whole_s: float = 180.0
    audit: int = 500
    writers: int = 8
    rate: float = 60.0
    contenders: int = 4


class Result(msgspec.Struct):
    """Measurements and failures for one injected fault."""

    trouble: str
    operations: int = 0
    attempts_failed: int = 0
    longest_read_s: float = 0.0
    longest_write_s: float = 0.0
    p50_ms: float = 0.0
    p99_ms: float = 0.0
    whole_after_s: float | None = None
    audited: int = 0
    history: str = ""
    failures: list[str] = []

    @property
    def good(self) -> bool:
        """True if no guarantee was violated."""
        return not self.failures


class DurabilityCheck:
    """One durability test run on a cluster."""

    def __init__(self, cluster: LiveCluster, options: Options, progress: Progress) -> None:
        self.cluster = cluster
        self.options = options
        self.progress = progress
        self.results: list[Result] = []
        self._rng = random.Random(options.seed)
        self._load: Load | None = None
        self._phase = 0

    async def run(self, faults: Sequence[FaultInjector]) -> list[Result]:
        """Fill the cluster, then inject each fault in turn.

        Raises:
            Unavailable: The cluster is not ready for the test.
        """
        await self.cluster.wait_serving()
        endpoints = [node.endpoints() for node in self.cluster.nodes]
        await create_buckets(endpoints[0], coded=self._coded_policy())
        options = self.options
        self._load = Load(
            endpoints,
            writers=options.writers,
            names=options.objects,
            rate=options.rate,
            seed=options.seed,
        )
        self.progress(f"writing {options.objects} objects")
        await self._load.fill()
        load_task = asyncio.create_task(self._load.run())
        try:
            await self._inject_fault(FaultInjector("none", "no fault", lambda *_: None))
            for fault in faults:
                await self._inject_fault(fault)
                if load_task.done():
                    load_task.result()
            await self._audit_all()
        finally:
            load_task.cancel()
            await asyncio.gather(load_task, return_exceptions=True)
            self._load.endpoints.close()
        return self.results

    def _coded_policy(self) -> str:
        return "erasure-4-2" if self.cluster.initial_node_count >= 6 else "erasure-2-1"

    async def _inject_fault(self, fault: FaultInjector) -> None:
        load = self._load
        assert load is not None
        result = Result(fault.title)
        self.results.append(result)
        history, contenders = self._start_contenders()
        load.start_phase()
        load.violations.clear()
        load.fault_started()
        load.resume()
        loop = asyncio.get_running_loop()
        try:
            began = loop.time()
            await asyncio.to_thread(fault.inject, self.cluster, self._rng)
            await asyncio.sleep(max(0.0, self.options.hold_s - (loop.time() - began)))
            healed = loop.time()
            await asyncio.to_thread(self.cluster.heal)
            if fault.after_heal is not None:
                await asyncio.to_thread(fault.after_heal, self.cluster)
            await asyncio.sleep(POST_HEAL_S)
            load.fault_ended()
            stats = load.start_phase()
            result.whole_after_s = await self._wait_replicated(load, healed)
        except RingstackError as error:
            result.failures.append(error.message)
            stats = load.start_phase()
            await asyncio.to_thread(self.cluster.heal)
            load.fault_ended()
        await cancel_tasks(contenders)
        await load.pause()
        if not result.failures:
            result.failures += await asyncio.to_thread(fsck, self.cluster)
        result.audited = await load.audit(min(self.options.audit, self.options.objects))
        self._verify(result, fault, stats, history)
        self.progress(format_row(result))

    def _start_contenders(self) -> tuple[History, list[asyncio.Task[None]]]:
        """Start clients that compete for the same object names. Return their history and tasks.

        Each call uses new names, so that each fault has an independent history.
        """
        history, last_etags = History(), dict[str, str | None]()
        self._phase += 1
        tasks = []
        for number in range(self.options.contenders):
            node = self.cluster.nodes[number % len(self.cluster.nodes)]
            client = LiveClient(
                history,
                node.endpoints(),
                number,
                last_etags,
                keys=20,
                seed=self.options.seed,
                prefix=f"{self._phase}-",
                pause_s=0.1,
            )
            tasks.append(asyncio.create_task(client.run(float("inf"))))
        return history, tasks

    async def _wait_replicated(self, load: Load, since: float) -> float | None:
        """Return the seconds from `since` until full replication, or None on timeout.

        A killed writer can leave an incomplete stripe that no record references and that repair
        cannot complete. Missing pieces are therefore ignored if their count stays constant and fsck
        finds every referenced piece.
        """
        loop = asyncio.get_running_loop()
        last, steady, steady_s = None, 0, 0.0
        while True:
            await self.cluster.repair_now()
            await asyncio.sleep(POLL_S)
            await load.pause()
            await asyncio.sleep(QUIET_S)
            health = await self.cluster.health()
            took_s = loop.time() - since
            if health.fully_replicated:
                load.resume()
                return took_s
            steady, steady_s = (steady + 1, steady_s) if health == last else (0, took_s)
            last = health
            if steady == STEADY_POLLS and health.orphans_only:
                only_orphans = not await asyncio.to_thread(fsck, self.cluster)
                if only_orphans:
                    load.resume()
                    return steady_s
            load.resume()
            if took_s > self.options.whole_s:
                self.progress(f"  not fully replicated after {took_s:.0f} s: {describe(health)}")
                return None

    def _verify(
        self, result: Result, fault: FaultInjector, stats: PhaseStats, history: History
    ) -> None:
        load = self._load
        assert load is not None
        result.operations = stats.operations
        result.attempts_failed = stats.attempts_failed
        result.longest_read_s = round(stats.longest_read_s, 2)
        result.longest_write_s = round(stats.longest_write_s, 2)
        result.p50_ms = round(stats.quantile_ms(0.5), 1)
        result.p99_ms = round(stats.quantile_ms(0.99), 1)
        verdict = linearizability.check(history.by_key().items())
        result.history = "valid" if verdict.valid else "INVALID"
        if verdict.undecided:
            result.history = "undecided"
        elif not verdict.valid:
            result.failures.append(f"history: {verdict.key} cannot linearize {verdict.operation}")
        result.failures += load.violations[:5]
        if load.violations[5:]:
            result.failures.append(f"and {len(load.violations) - 5} more")
        longest_s = max(stats.longest_read_s, stats.longest_write_s)
        if fault.bounded and longest_s > self.options.window_s:
            result.failures.append(f"an operation took {longest_s:.1f} s")
        if stats.abandoned:
            result.failures.append(f"{stats.abandoned} operations were abandoned")
        if result.whole_after_s is None and not result.failures:
            result.failures.append("not fully replicated in time")

    async def _audit_all(self) -> None:
        """Read and verify every object at the end of the run."""
        load = self._load
        assert load is not None
        result = Result("all objects at the end")
        self.results.append(result)
        await load.pause()
        load.violations.clear()
        result.audited = await load.audit()
        result.failures = load.violations[:10] + await asyncio.to_thread(
            fsck, self.cluster, deep=True
        )
        self.progress(format_row(result))


def fsck(cluster: LiveCluster, *, deep: bool = False) -> list[str]:
    """Run `ringstack fsck` and return its findings. `deep` reads every byte."""
    arguments = ("fsck", "--deep") if deep else ("fsck",)
    try:
        cluster.nodes[0].command(*arguments, timeout_s=FSCK_TIMEOUT_S)
    except Unavailable as error:
        return error.message.splitlines()[:8]
    return []


async def cancel_tasks(tasks: Sequence[asyncio.Task[None]]) -> None:
    """Cancel tasks, wait for them to finish and re-raise the first error."""
    for task in tasks:
        task.cancel()
    for result in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(result, Exception):
            raise result


def describe(health: Health) -> str:
    """Format the cluster's health counts as text."""
    return (
        f"{health.silent} devices unresponsive, {health.lacking} missing, {health.misplaced} "
        f"misplaced, {health.differing} with differing registers"
    )


def format_row(result: Result) -> str:
    """Format a result as a row of the report table."""
    recovery_time = "-" if result.whole_after_s is None else f"{result.whole_after_s:.0f}"
    text = (
        f"{result.trouble:<26} {result.operations:>6} {result.attempts_failed:>6} "
        f"{result.longest_read_s:>6.1f} {result.longest_write_s:>6.1f} {result.p50_ms:>7.0f} "
        f"{result.p99_ms:>7.0f} {recovery_time:>6} {result.audited:>6}  {result.history:<9} "
        f"{'ok' if result.good else 'FAILED'}"
    )
    return "\n".join([text, *(f"    {failure}" for failure in result.failures)])


HEADER = (
    f"{'fault':<26} {'ops':>6} {'failed':>6} {'read':>6} {'write':>6} {'p50':>7} {'p99':>7} "
    f"{'repair':>6} {'read':>6}  {'history':<9} verdict\n"
    f"{'':<26} {'':>6} {'tries':>6} {'max s':>6} {'max s':>6} {'ms':>7} {'ms':>7} "
    f"{'s':>6} {'back':>6}"
)


async def create_buckets(endpoints: Endpoints, *, coded: str) -> None:
    """Create the test's three buckets.

    The competing clients use one. The background load uses a replicated bucket and a bucket with
    the erasure coding policy `coded`.
    """
    async with S3Client(
        endpoints.s3_url, endpoints.access_key, endpoints.secret_key, endpoints.region
    ) as client:
        for bucket in (BUCKETS[0], CONTAINER):
            (await client.create_container(bucket)).expect()
    await asyncio.to_thread(create_policy_container, endpoints, BUCKETS[1], coded)


def create_policy_container(endpoints: Endpoints, container: str, policy: str) -> None:
    """Create a container with a storage policy, which only the Swift API supports.

    Raises:
        Unavailable: Authentication or container creation failed.
    """
    auth_url = urlsplit(endpoints.swift_auth)
    connection = http.client.HTTPConnection(auth_url.netloc, timeout=30)
    login = {"X-Auth-User": endpoints.user, "X-Auth-Key": endpoints.key}
    connection.request("GET", auth_url.path, headers=login)
    response = connection.getresponse()
    response.read()
    token, storage = response.headers["X-Auth-Token"], response.headers["X-Storage-Url"]
    if not token:
        raise Unavailable("NoLogin", f"authentication returned {response.status}")
    connection.request(
        "PUT",
        f"{urlsplit(storage).path}/{container}",
        headers={"X-Auth-Token": token, "X-Storage-Policy": policy},
    )
    if (status := connection.getresponse().status) not in {201, 202}:
        raise Unavailable("NoContainer", f"creating {container} returned {status}")
    connection.close()


def to_json(results: Sequence[Result]) -> str:
    """Format all results and the overall outcome as JSON."""
    good = all(result.good for result in results)
    rows: list[Any] = [msgspec.to_builtins(result) for result in results]
    return json.dumps({"verdict": "valid" if good else "INVALID", "troubles": rows}, indent=2)
