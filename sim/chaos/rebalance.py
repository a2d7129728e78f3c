"""Rebalance test (`ringstack check rebalance`): data movement and client impact.

The test makes two ring changes under load. First, nodes join while clients only read, so the moved
bytes can be compared exactly with the plan. It also checks the ETA given after the first 10% and
the increase in client latency.

Then a node is drained while clients read and write. The test kills the operator's command and the
primary node's noded, and pauses and resumes the rebalance. No data may move twice.
"""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import msgspec

from apid.operate.replication import RebalanceMonitor
from core.errors import RingstackError, Unavailable
from ring.store import RingStore
from sim.chaos.cluster import LiveCluster
from sim.chaos.durability import Options, create_buckets
from sim.chaos.load import Load, PhaseStats
from sim.chaos.node import LiveNode

POLL_S = 0.5
PAUSED_S = 4.0
# Fraction of the plan. Client writes and deletes change the remaining bytes even while paused.
PAUSED_MAX = 0.01
MOVED_MAX = 1.02  # Multiple of the planned bytes.
ETA_MAX = 0.2  # Fraction of the total duration.
P99_MAX = 3.0  # Multiple of the baseline p99 latency.
P99_FLOOR_MS = 50.0  # A p99 latency below this is always acceptable.
Progress = Callable[[str], None]


class Figures(msgspec.Struct):
    """Measurements of one ring change.

    Byte counts cover blob pieces only, because the plan excludes records.
    """

    change: str
    planned_bytes: int = 0
    moved_bytes: int = 0
    written_bytes: int = 0  # Written by clients during the change, counting all replicas.
    seconds: float = 0.0
    eta_error: float | None = None  # Fraction of the total duration.
    operations: int = 0
    attempts_failed: int = 0
    p99_quiet_ms: float = 0.0
    p99_ms: float = 0.0
    # Decrease in the remaining bytes while the rebalance was paused.
    paused_bytes: int | None = None
    failures: list[str] = []

    @property
    def good(self) -> bool:
        """True if no guarantee was violated."""
        return not self.failures

    @property
    def moved_share(self) -> float:
        """Ratio of moved to planned bytes, excluding concurrent client writes."""
        return max(0, self.moved_bytes - self.written_bytes) / max(1, self.planned_bytes)


Disturb = Callable[[Figures, RebalanceMonitor], Awaitable[None]]


class Rebalance:
    """One rebalance test run on a cluster."""

    def __init__(self, cluster: LiveCluster, options: Options, say: Progress) -> None:
        self.cluster = cluster
        self.options = options
        self.progress = say
        self.results: list[Figures] = []
        self._rng = random.Random(options.seed)
        # Bytes copied by noded processes that have exited.
        self._moved_before: dict[str, int] = {}
        self._load: Load | None = None

    async def run(self, joiners: int) -> list[Figures]:
        """Fill the cluster, then run both ring changes.

        Raises:
            Unavailable: The cluster is not ready for the test.
        """
        await self.cluster.wait_serving()
        endpoints = [node.endpoints() for node in self.cluster.nodes]
        coded = "erasure-4-2" if self.cluster.first_count >= 6 else "erasure-2-1"
        await create_buckets(endpoints[0], coded=coded)
        options = self.options
        load = self._load = Load(
            endpoints,
            writers=options.writers,
            names=options.objects,
            rate=options.rate,
            seed=options.seed,
        )
        self.progress(f"writing {options.objects} objects")
        await load.fill()
        running = asyncio.create_task(load.run())
        try:
            await self._wait_replicated()
            load.read_only = True
            quiet = await self._measure_baseline(load)
            await self._join(load, quiet, joiners)
            await self._wait_replicated()
            load.read_only = False
            quiet = await self._measure_baseline(load)
            await self._leave(load, quiet)
            await load.pause()
            await self._audit(load)
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
            load.endpoints.close()
        return self.results

    async def _wait_replicated(self) -> None:
        """Wait until repair is finished, so that its traffic does not count as movement."""
        load = self._load
        assert load is not None
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self.options.whole_s
        while True:
            await load.pause()
            await self.cluster.repair_now()
            await asyncio.sleep(2.0)
            health = await self.cluster.health()
            if health.fully_replicated:
                return
            if loop.time() > deadline:
                raise Unavailable("NotWhole", "the cluster did not reach full replication")

    async def _measure_baseline(self, load: Load) -> PhaseStats:
        """Measure the load without a rebalance, as a baseline."""
        load.new_tally()
        load.go()
        await asyncio.sleep(self.options.hold_s)
        return load.new_tally()

    async def _join(self, load: Load, quiet: PhaseStats, joiners: int) -> None:
        figures = Figures(f"{joiners} nodes join")
        self.results.append(figures)
        for _ in range(joiners):
            await asyncio.to_thread(self.cluster.join_node)
        await self._change(figures, load, quiet, None)

    async def _leave(self, load: Load, quiet: PhaseStats) -> None:
        leaver = self.cluster.nodes[1]
        figures = Figures(f"{leaver.name} leaves; pause, kills")
        self.results.append(figures)
        for device in leaver.devices():
            await asyncio.to_thread(self._ring, "remove", str(device.id))
        await self._change(figures, load, quiet, self._disturb)

    async def _change(
        self,
        figures: Figures,
        load: Load,
        quiet: PhaseStats,
        disturb: Disturb | None,
    ) -> None:
        """Apply the staged ring change and measure it until it completes."""
        primary_node = self.cluster.nodes[0]
        plan = await asyncio.to_thread(primary_node.json, "ring", "plan")
        figures.planned_bytes = int(plan["bytes"] or 0)
        before = await self._moved()
        load.new_tally()
        loop = asyncio.get_running_loop()
        began = loop.time()
        await asyncio.to_thread(self._ring, "apply", "--detach")
        try:
            foretold = await self._watch(figures, disturb)
        except RingstackError as error:
            figures.failures.append(error.message)
            foretold = None
        figures.seconds = round(loop.time() - began, 1)
        tally = load.new_tally()
        figures.moved_bytes = await self._moved() - before
        figures.written_bytes = tally.bytes_written * 3
        if foretold is not None and disturb is None:
            figures.eta_error = round(abs(foretold - loop.time()) / (loop.time() - began), 3)
        self._verify(figures, tally, quiet)
        self.progress(line_of(figures))

    async def _watch(self, figures: Figures, disturb: Disturb | None) -> float | None:
        """Wait until all data has moved and return the finish time predicted at 10%."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self.options.whole_s * 3
        foretold: float | None = None
        with self.cluster.links() as cluster:
            watch = RebalanceMonitor(RingStore(self.cluster.nodes[0].installation.ring), cluster)
            await cluster.wait_up(5.0)
            while (stand := await watch.progress()) is not None:
                done = figures.planned_bytes - stand.left_bytes
                if disturb is not None and done > figures.planned_bytes / 4:
                    await disturb(figures, watch)
                    disturb = None
                if (
                    foretold is None
                    and stand.left_s is not None
                    and done >= figures.planned_bytes / 10
                ):
                    foretold = loop.time() + stand.left_s
                if loop.time() > deadline:
                    raise Unavailable("NotMoved", f"{stand.left_bytes} bytes have not moved")
                await asyncio.sleep(POLL_S)
        if disturb is not None:
            figures.failures.append(
                "the rebalance finished before faults could be injected: use more objects"
            )
        return foretold

    async def _disturb(self, figures: Figures, watch: RebalanceMonitor) -> None:
        """Kill `ring follow`, pause, kill the primary node's noded, then resume."""
        primary_node = self.cluster.nodes[0]
        await asyncio.to_thread(primary_node.kill_command, "ring", "follow")
        await asyncio.to_thread(self._ring, "pause")
        # Let every node receive the pause and finish its current copies.
        await asyncio.sleep(3.0)
        before = await watch.progress()
        self._moved_before[primary_node.name] = await asyncio.to_thread(
            repair_bytes, primary_node
        ) + (self._moved_before.get(primary_node.name, 0))
        await asyncio.to_thread(primary_node.kill_daemon, "noded")
        await asyncio.sleep(PAUSED_S)
        after = await watch.progress()
        if before is not None and after is not None:
            figures.paused_bytes = before.left_bytes - after.left_bytes
        await asyncio.to_thread(self._ring, "resume")

    async def _moved(self) -> int:
        """Return the bytes that all nodes have copied since they started."""
        counts = await asyncio.gather(
            *(asyncio.to_thread(repair_bytes, node) for node in self.cluster.nodes)
        )
        return sum(counts) + sum(self._moved_before.values())

    def _ring(self, *arguments: str) -> None:
        self.cluster.nodes[0].command("ring", *arguments)

    def _verify(self, figures: Figures, tally: PhaseStats, quiet: PhaseStats) -> None:
        load = self._load
        assert load is not None
        figures.operations = tally.operations
        figures.attempts_failed = tally.attempts_failed
        figures.p99_quiet_ms = round(quiet.quantile_ms(0.99), 1)
        figures.p99_ms = round(tally.quantile_ms(0.99), 1)
        say = figures.failures.append
        if figures.moved_share > MOVED_MAX:
            say(f"{figures.moved_share:.3f} times the planned bytes moved")
        if figures.eta_error is not None and figures.eta_error > ETA_MAX:
            say(f"the estimated finish time was off by {figures.eta_error:.0%}")
        if tally.attempts_failed or tally.given_up:
            say(f"{tally.attempts_failed} requests failed")
        if figures.p99_ms > max(P99_FLOOR_MS, P99_MAX * figures.p99_quiet_ms):
            say(f"the 99th percentile went from {figures.p99_quiet_ms} to {figures.p99_ms} ms")
        if (figures.paused_bytes or 0) > PAUSED_MAX * figures.planned_bytes:
            say(f"{figures.paused_bytes} bytes moved while it was paused")
        figures.failures += load.violations[:5]

    async def _audit(self, load: Load) -> None:
        load.violations.clear()
        count = await load.audit()
        self.progress(f"{count} objects read back, {len(load.violations)} wrong")
        if load.violations:
            self.results[-1].failures += load.violations[:5]


def repair_bytes(node: LiveNode) -> int:
    """Return the bytes that a node's daemon has copied since it started."""
    return int(node.metric("noded", "repair_bytes"))


def line_of(figures: Figures) -> str:
    """Format the measurements as a row of the report table."""
    eta = "-" if figures.eta_error is None else f"{figures.eta_error:.0%}"
    text = (
        f"{figures.change:<26} {figures.planned_bytes / 1e6:>8.1f} "
        f"{figures.moved_bytes / 1e6:>8.1f} {figures.moved_share:>6.3f} "
        f"{figures.seconds:>7.1f} {eta:>5} {figures.operations:>6} "
        f"{figures.attempts_failed:>6} {figures.p99_quiet_ms:>8.0f} "
        f"{figures.p99_ms:>6.0f}  {'ok' if figures.good else 'FAILED'}"
    )
    return "\n".join([text, *(f"    {failure}" for failure in figures.failures)])


HEADER = (
    f"{'change':<26} {'plan':>8} {'moved':>8} {'share':>6} {'time':>7} {'ETA':>5} {'ops':>6} "
    f"{'failed':>6} {'p99':>8} {'p99':>6}  verdict\n"
    f"{'':<26} {'MB':>8} {'MB':>8} {'':>6} {'s':>7} {'off':>5} {'':>6} {'tries':>6} "
    f"{'quiet ms':>8} {'ms':>6}"
)


def to_json(results: Sequence[Figures]) -> str:
    """Format all results and the overall outcome as JSON."""
    good = all(result.good for result in results)
    rows: list[Any] = [
        {**msgspec.to_builtins(result), "moved_share": round(result.moved_share, 4)}
        for result in results
    ]
    return json.dumps({"verdict": "valid" if good else "INVALID", "changes": rows}, indent=2)
