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
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import msgspec

from core.errors import RingstackError, Unavailable
from ring.store import RingStore
from ringstack.apid.operate.replication import RebalanceMonitor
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


class RingChangeResult(msgspec.Struct):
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


Disturb = Callable[[RingChangeResult, RebalanceMonitor], Awaitable[None]]


class RebalanceCheck:
    """One rebalance test run on a cluster."""

    def __init__(self, cluster: LiveCluster, options: Options, progress: Progress) -> None:
        self.cluster = cluster
        self.options = options
        self.progress = progress
        self.results: list[RingChangeResult] = []
        # Bytes copied by noded processes that have exited.
        self._moved_before: dict[str, int] = {}
        self._load: Load | None = None

    async def run(self, joiners: int) -> list[RingChangeResult]:
        """Fill the cluster, then run both ring changes.

        Raises:
            Unavailable: The cluster is not ready for the test.
        """
        await self.cluster.wait_serving()
        endpoints = [node.endpoints() for node in self.cluster.nodes]
        coded = "erasure-4-2" if self.cluster.initial_node_count >= 6 else "erasure-2-1"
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
        load_task = asyncio.create_task(load.run())
        try:
            await self._wait_replicated()
            load.read_only = True
            baseline = await self._measure_baseline(load)
            await self._join_nodes(load, baseline, joiners)
            await self._wait_replicated()
            load.read_only = False
            baseline = await self._measure_baseline(load)
            await self._drain_node(load, baseline)
            await load.pause()
            await self._audit(load)
        finally:
            load_task.cancel()
            await asyncio.gather(load_task, return_exceptions=True)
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
        load.start_phase()
        load.resume()
        await asyncio.sleep(self.options.hold_s)
        return load.start_phase()

    async def _join_nodes(self, load: Load, baseline: PhaseStats, joiners: int) -> None:
        result = RingChangeResult(f"{joiners} nodes join")
        self.results.append(result)
        for _ in range(joiners):
            await asyncio.to_thread(self.cluster.join_node)
        await self._apply_and_measure(result, load, baseline, None)

    async def _drain_node(self, load: Load, baseline: PhaseStats) -> None:
        leaving_node = self.cluster.nodes[1]
        result = RingChangeResult(f"{leaving_node.name} leaves; pause, kills")
        self.results.append(result)
        for device in leaving_node.devices():
            await asyncio.to_thread(self._ring_command, "remove", str(device.id))
        await self._apply_and_measure(result, load, baseline, self._inject_faults)

    async def _apply_and_measure(
        self,
        result: RingChangeResult,
        load: Load,
        baseline: PhaseStats,
        disturb: Disturb | None,
    ) -> None:
        """Apply the staged ring change and measure it until it completes."""
        primary_node = self.cluster.nodes[0]
        plan = await asyncio.to_thread(primary_node.json, "ring", "plan")
        result.planned_bytes = int(plan["bytes"] or 0)
        before = await self._moved_bytes()
        load.start_phase()
        loop = asyncio.get_running_loop()
        began = loop.time()
        await asyncio.to_thread(self._ring_command, "apply", "--detach")
        try:
            predicted_end = await self._watch(result, disturb)
        except RingstackError as error:
            result.failures.append(error.message)
            predicted_end = None
        result.seconds = round(loop.time() - began, 1)
        stats = load.start_phase()
        result.moved_bytes = await self._moved_bytes() - before
        result.written_bytes = stats.bytes_written * 3
        if predicted_end is not None and disturb is None:
            result.eta_error = round(abs(predicted_end - loop.time()) / (loop.time() - began), 3)
        self._verify(result, stats, baseline)
        self.progress(format_row(result))

    async def _watch(self, result: RingChangeResult, disturb: Disturb | None) -> float | None:
        """Wait until all data has moved, and return the predicted finish time, if any.

        The prediction is the first one made after 10% of the planned bytes have moved. `disturb` is
        called once, after 25%.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self.options.whole_s * 3
        predicted_end: float | None = None
        with self.cluster.links() as cluster:
            monitor = RebalanceMonitor(RingStore(self.cluster.nodes[0].installation.ring), cluster)
            await cluster.wait_up(5.0)
            while (progress := await monitor.progress()) is not None:
                done = result.planned_bytes - progress.left_bytes
                if disturb is not None and done > result.planned_bytes / 4:
                    await disturb(result, monitor)
                    disturb = None
                if (
                    predicted_end is None
                    and progress.left_s is not None
                    and done >= result.planned_bytes / 10
                ):
                    predicted_end = loop.time() + progress.left_s
                if loop.time() > deadline:
                    raise Unavailable("NotMoved", f"{progress.left_bytes} bytes have not moved")
                await asyncio.sleep(POLL_S)
        if disturb is not None:
            result.failures.append(
                "the rebalance finished before faults could be injected: use more objects"
            )
        return predicted_end

    async def _inject_faults(self, result: RingChangeResult, monitor: RebalanceMonitor) -> None:
        """Interrupt a running rebalance, and record how many bytes move while it is paused.

        The steps are: kill a `ring follow` command, pause the rebalance, kill the primary node's
        noded, and resume the rebalance.
        """
        primary_node = self.cluster.nodes[0]
        await asyncio.to_thread(primary_node.kill_command, "ring", "follow")
        await asyncio.to_thread(self._ring_command, "pause")
        # Let every node receive the pause and finish its current copies.
        await asyncio.sleep(3.0)
        before = await monitor.progress()
        self._moved_before[primary_node.name] = await asyncio.to_thread(
            repair_bytes, primary_node
        ) + (self._moved_before.get(primary_node.name, 0))
        await asyncio.to_thread(primary_node.kill_daemon, "noded")
        await asyncio.sleep(PAUSED_S)
        after = await monitor.progress()
        if before is not None and after is not None:
            result.paused_bytes = before.left_bytes - after.left_bytes
        await asyncio.to_thread(self._ring_command, "resume")

    async def _moved_bytes(self) -> int:
        """Return the bytes that all nodes have copied since they started."""
        counts = await asyncio.gather(
            *(asyncio.to_thread(repair_bytes, node) for node in self.cluster.nodes)
        )
        return sum(counts) + sum(self._moved_before.values())

    def _ring_command(self, *arguments: str) -> None:
        self.cluster.nodes[0].command("ring", *arguments)

    def _verify(self, result: RingChangeResult, stats: PhaseStats, baseline: PhaseStats) -> None:
        load = self._load
        assert load is not None
        result.operations = stats.operations
        result.attempts_failed = stats.attempts_failed
        result.p99_quiet_ms = round(baseline.quantile_ms(0.99), 1)
        result.p99_ms = round(stats.quantile_ms(0.99), 1)
        fail = result.failures.append
        if result.moved_share > MOVED_MAX:
            fail(f"{result.moved_share:.3f} times the planned bytes moved")
        if result.eta_error is not None and result.eta_error > ETA_MAX:
            fail(f"the estimated finish time was off by {result.eta_error:.0%}")
        if stats.attempts_failed or stats.abandoned:
            fail(f"{stats.attempts_failed} requests failed")
        if result.p99_ms > max(P99_FLOOR_MS, P99_MAX * result.p99_quiet_ms):
            fail(f"the 99th percentile went from {result.p99_quiet_ms} to {result.p99_ms} ms")
        if (result.paused_bytes or 0) > PAUSED_MAX * result.planned_bytes:
            fail(f"{result.paused_bytes} bytes moved while it was paused")
        result.failures += load.violations[:5]

    async def _audit(self, load: Load) -> None:
        load.violations.clear()
        count = await load.audit()
        self.progress(f"{count} objects read back, {len(load.violations)} wrong")
        if load.violations:
            self.results[-1].failures += load.violations[:5]


def repair_bytes(node: LiveNode) -> int:
    """Return the bytes that a node's daemon has copied since it started."""
    return int(node.metric("noded", 'ringstack_repair_bytes_total{kind="blob"}'))


def format_row(result: RingChangeResult) -> str:
    """Format the measurements as a row of the report table."""
    eta = "-" if result.eta_error is None else f"{result.eta_error:.0%}"
    text = (
        f"{result.change:<26} {result.planned_bytes / 1e6:>8.1f} "
        f"{result.moved_bytes / 1e6:>8.1f} {result.moved_share:>6.3f} "
        f"{result.seconds:>7.1f} {eta:>5} {result.operations:>6} "
        f"{result.attempts_failed:>6} {result.p99_quiet_ms:>8.0f} "
        f"{result.p99_ms:>6.0f}  {'ok' if result.good else 'FAILED'}"
    )
    return "\n".join([text, *(f"    {failure}" for failure in result.failures)])


HEADER = (
    f"{'change':<26} {'plan':>8} {'moved':>8} {'share':>6} {'time':>7} {'ETA':>5} {'ops':>6} "
    f"{'failed':>6} {'p99':>8} {'p99':>6}  verdict\n"
    f"{'':<26} {'MB':>8} {'MB':>8} {'':>6} {'s':>7} {'off':>5} {'':>6} {'tries':>6} "
    f"{'quiet ms':>8} {'ms':>6}"
)


def to_json(results: Sequence[RingChangeResult]) -> str:
    """Format all results and the overall outcome as JSON."""
    good = all(result.good for result in results)
    rows: list[Any] = [
        {**msgspec.to_builtins(result), "moved_share": round(result.moved_share, 4)}
        for result in results
    ]
    return json.dumps({"verdict": "valid" if good else "INVALID", "changes": rows}, indent=2)
