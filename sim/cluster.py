"""Simulated cluster: the real objectd and store code on simulated disks and links."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable

from core.rpc.link import Link
from ring.build import build, next_epoch
from ring.device import Device as RingDevice
from ring.draft import COPIES, Draft
from ring.epoch import Epoch
from ring.policy import Policy
from ring.settings import Settings
from sim.env import SimCounters, SimEnv
from sim.faults import Faults
from sim.loop import SimLoop
from sim.net import Net
from sim.storage import (
    CAPACITY_BYTES,
    KEY,
    PART_POWER,
    PORT,
    SEED,
    Machine,
    ObjectNode,
    ObjectProcess,
)
from store.cluster import Cluster
from store.cluster_store import ClusterStore
from store.history.paged_history import PAGE_ENTRIES
from store.history.versions import LONG_BYTES
from store.rebalance.conductor import Conductor, Progress, run_conductor
from store.register.record_cache import RecordCache
from store.register.registers import Registers
from store.repair.agent import Agent, PassResult, heal, run_repair_pass
from store.repair.registers import CompareSchedule
from store.repair.throttle import Throttle
from store.shards import ShardLimits
from store.sweep.orphans import OrphanSweep, SweepResult
from store.sweep.tombstones import ReclaimResult, TombstoneSweep

REPAIR_INTERVAL_S = 1.0
SWEEP_INTERVAL_S = 0.7
SWEEP_OLDER_US = 300_000
CONDUCTOR_INTERVAL_S = 0.7
SLICE_BLOBS = 12  # Small enough that a sweep pass needs several slices.
POLICIES = (
    Policy(0, "replicated-3", "replicated", replicas=3, is_default=True),
    Policy(1, "erasure-2-1", "erasure", data=2, parity=1, codec="zfec"),
)


def process_name(number: int, devices_per_process: int = 1) -> str:
    """Return the name of the process that serves device `number`."""
    return f"o{number - number % devices_per_process}"


def ring_device(number: int, devices_per_process: int = 1) -> RingDevice:
    """Return the ring entry for a device, with `devices_per_process` devices per process."""
    name, process = f"o{number}", process_name(number, devices_per_process)
    return RingDevice(number, name, 1, 1, process, f"tcp:{process}:{PORT}", f"/{name}", 1.0)


def build_draft(count: int, copies: int = COPIES, devices_per_process: int = 1) -> Draft:
    """Return a draft of `count` devices, with `devices_per_process` devices per process.

    A lower `copies` gives the ring of a cloud that started with that many disks.
    """
    devices = tuple(ring_device(number, devices_per_process) for number in range(count))
    reduced_policy = Policy(
        0, f"replicated-{copies}", "replicated", replicas=copies, is_default=True
    )
    policies = POLICIES if copies == COPIES else (reduced_policy,)
    return Draft(Settings(PART_POWER, SEED, copies), policies, devices)


class ProxyNode:
    """Simulated proxy: a store client with its own clock.

    It also runs the repair agents of some storage nodes. Like a node daemon, an agent therefore
    crashes independently of the devices that it repairs.
    """

    def __init__(self, cluster: SimCluster, number: int) -> None:
        self._cluster = cluster
        self._number = number
        self.name = f"p{number}"
        self.agents: list[Agent] = []
        self._skew_us = cluster.draw_skew_us()
        self.store: ClusterStore | None = None
        self.env = SimEnv(cluster.loop, cluster.fork_rng(), self._skew_us)
        self._links: Cluster | None = None
        self.compared: CompareSchedule = {}
        # The objectd processes whose change counters this proxy can read.
        self.local_processes: set[str] = set()

    def start(self) -> None:
        """Start the proxy and connect it to the cluster."""
        self._cluster.loop.run_as(self.name, self._start)

    def _start(self) -> None:
        cluster = self._cluster
        self.env = SimEnv(cluster.loop, cluster.fork_rng(), self._skew_us, cluster.counter_tables)
        self._links = Cluster(self.env, self._cluster.epoch, KEY)
        self._links.start()
        self.compared = {}
        cache = RecordCache(self._links, is_local=self._is_local)
        self.store = ClusterStore(
            self._links,
            reap_delay_s=5.0,
            long_version_bytes=self._cluster.long_version_bytes,
            shard_limits=self._cluster.shard_limits,
            cache=cache if self.local_processes else None,
            page_entries=self._cluster.page_entries,
        )
        if self._cluster.on_proxy_start is not None:
            self._cluster.on_proxy_start(self.store)
        if self._cluster.repairing:
            asyncio.ensure_future(self._repair_forever())  # noqa: RUF006
            asyncio.ensure_future(self._sweep_forever())  # noqa: RUF006

    def _is_local(self, link: Link) -> bool:
        return link.address.split(":")[1] in self.local_processes

    @property
    def epoch(self) -> Epoch:
        """Ring epoch that this proxy currently uses."""
        assert self._links is not None
        return self._links.epoch

    @property
    def links(self) -> Cluster:
        """The running proxy's ring and connections."""
        assert self._links is not None
        return self._links

    async def _repair_forever(self) -> None:
        cluster = self._cluster
        while not cluster.incremental_repair:
            await asyncio.sleep(REPAIR_INTERVAL_S)
            await self.repair()
        assert self.store is not None
        nodes = list(cluster.processes)[self._number :: len(cluster.proxies)]
        self.agents = [Agent(self.links, self.store, node, REPAIR_INTERVAL_S) for node in nodes]
        try:
            await asyncio.gather(*(agent.run() for agent in self.agents))
        except ExceptionGroup as group:
            cluster.loop.failures.append(f"a repair agent failed: {group.exceptions[0]!r}")

    async def repair(self) -> PassResult:
        """Run one repair pass that compares the complete tables of all devices."""
        assert self._links is not None
        assert self.store is not None
        return await run_repair_pass(self._links, self.store, Throttle(), compared=self.compared)

    async def _sweep_forever(self) -> None:
        while True:
            await asyncio.sleep(SWEEP_INTERVAL_S)
            if self._cluster.sweeping:
                await self.reclaim(SWEEP_OLDER_US)
            if self._cluster.sweeping and self.name == "p0":
                await self.sweep()

    async def heal(self) -> None:
        """Replace the data that devices have reported as corrupt."""
        assert self._links is not None
        assert self.store is not None
        await heal(self._links, self.store, Throttle())

    async def reclaim(self, older_than_us: int) -> ReclaimResult:
        """Run one pass of tombstone reclamation."""
        assert self._links is not None
        sweep = TombstoneSweep(self._links, Throttle(), older_than_us=older_than_us)
        return await sweep.run_pass()

    async def sweep(self) -> SweepResult:
        """Run one pass of the orphan sweep."""
        assert self._links is not None
        return await OrphanSweep(self._links, Throttle(), slice_blobs=SLICE_BLOBS).run_pass()

    def kill(self) -> None:
        """Kill the proxy immediately. Requests in flight get no response."""
        self._cluster.net.cut_node(self.name)
        self._cluster.loop.cancel_node(self.name)
        self.store = None


class PrimaryNode:
    """Simulated primary node, which stores the ring and drives ring changes.

    Its epochs and goal survive process restarts.
    """

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self.name = "k0"
        self.goal: Draft | None = None
        self.epoch = cluster.epoch
        self.published: list[int] = []  # Numbers of the published epochs.
        self.paused = False
        self.aborting = False
        self.progress: Progress | None = None
        self._skew_us = cluster.draw_skew_us()
        self.up = False

    @property
    def active(self) -> bool:
        """True if a ring change is in progress."""
        return self.goal is not None

    @property
    def goal_devices(self) -> set[int] | None:
        """IDs of the devices in the target ring of the current change, or None without a change."""
        return None if self.goal is None else {device.id for device in self.goal.devices}

    def newest(self) -> Epoch:
        """Return the newest stored epoch."""
        return self.epoch

    async def publish(self, epoch: Epoch) -> None:
        """Store a locally built epoch."""
        self.epoch = epoch
        self.published.append(epoch.number)

    def store(self, epoch: Epoch) -> None:
        """Store an epoch received from another node and discard the current goal."""
        self.epoch = epoch
        self.goal = None

    async def next_epoch(self) -> Epoch | None:
        """Return the next epoch towards the target ring, or clear `goal` and return None at it."""
        assert self.goal is not None
        epoch = next_epoch(self.goal.as_wide_as(self.epoch), self.epoch)
        if epoch is None:
            self.goal = None
        return epoch

    def start(self) -> None:
        """Connect to the cluster and start the conductor."""
        self._cluster.loop.run_as(self.name, self._start)

    def _start(self) -> None:
        self.up = True
        env = SimEnv(self._cluster.loop, self._cluster.fork_rng(), self._skew_us)
        links = Cluster(env, self.epoch, KEY)
        links.start()
        registers = Registers(links)
        conductor = Conductor(links, registers, self, Throttle())
        interval_s = CONDUCTOR_INTERVAL_S * (0.1 + env.random())
        asyncio.ensure_future(run_conductor(conductor, interval_s, self._on_progress))  # noqa: RUF006

    def _on_progress(self, progress: Progress) -> None:
        self.progress = progress

    def kill(self) -> None:
        """Kill the node immediately. Its stored state survives."""
        self.up = False
        self._cluster.net.cut_node(self.name)
        self._cluster.loop.cancel_node(self.name)


class SimCluster:
    """Storage nodes, proxies and their network, all driven by one seed.

    `broken` names the mutants of devices and disks. `sim.injection.inject` enables the others.
    """

    def __init__(  # noqa: PLR0913
        self,
        loop: SimLoop,
        seed: int,
        faults: Faults,
        *,
        nodes: int = 4,
        spares: int = 0,
        proxies: int = 2,
        copies: int = COPIES,
        long_version_bytes: int = LONG_BYTES,
        broken: frozenset[str] = frozenset(),
        repairing: bool = True,
    ) -> None:
        self.loop = loop
        self.long_version_bytes = long_version_bytes
        self.shard_limits: ShardLimits | None = None  # Set before `start` to enable splits.
        self.page_entries = PAGE_ENTRIES  # Applies to proxies that start later.
        self.on_proxy_start: Callable[[ClusterStore], None] | None = None
        self.repairing = repairing
        self.incremental_repair = True  # If cleared before `start`, each proxy repairs all devices.
        self.sweeping = repairing
        self.faults = faults
        self.broken = broken
        # Records lost by devices that still vote as if their data were complete.
        self.undetected_losses: list[str] = []
        self.counter_tables: dict[str, SimCounters] = {}
        self._rng = random.Random(seed)
        self.net = Net(loop, self.fork_rng(), faults)
        self.draft = build_draft(nodes, copies, faults.devices_each)
        self.epoch = build(self.draft, None).epoch
        self.processes: dict[str, ObjectProcess] = {}
        machine = Machine(self.epoch)
        self.nodes: list[ObjectNode] = []
        for number in range(nodes + spares):
            if number % (faults.devices_each * faults.processes_each) == 0:
                machine = Machine(self.epoch)
            name = process_name(number, faults.devices_each)
            if name not in self.processes:
                self.processes[name] = ObjectProcess(self, name, machine)
            self.nodes.append(ObjectNode(self, number, self.processes[name]))
        self.proxies = [ProxyNode(self, number) for number in range(proxies)]
        self.primary = PrimaryNode(self) if spares else None

    def share_counters(self) -> None:
        """Let the proxies read change counters. Call this before `start`.

        A proxy shares its machine with one objectd process, as in a cluster, or with any number.
        """
        rng = self.fork_rng()
        for proxy in self.proxies:
            count = rng.choice((1, len(self.processes), rng.randrange(len(self.processes))))
            proxy.local_processes = {proxy.name, *rng.sample(sorted(self.processes), count)}

    def fork_rng(self) -> random.Random:
        """Return an independent random generator for one component.

        Components therefore do not affect each other's random draws.
        """
        return random.Random(self._rng.getrandbits(64))

    @property
    def newest(self) -> Epoch:
        """Newest published ring epoch."""
        return self.epoch if self.primary is None else self.primary.epoch

    def draw_skew_us(self) -> int:
        """Return a random clock skew for a node, in microseconds."""
        return int((self._rng.random() * 2 - 1) * self.faults.skew_s * 1e6)

    def start(self) -> None:
        """Start every node and proxy."""
        for process in self.processes.values():
            process.start()
        for proxy in self.proxies:
            proxy.start()
        if self.primary is not None:
            self.primary.start()

    def clear_faults(self) -> None:
        """Clear all faults, heal the network and restart stopped processes."""
        self.sweeping = False
        self.faults = Faults(latency_s=self.faults.latency_s, disk_s=self.faults.disk_s)
        self.net.faults = self.faults
        for node in self.nodes:
            node.disk_state.faults = self.faults
        self.net.heal()
        for node in self.nodes:
            node.disk_state.capacity_bytes = CAPACITY_BYTES
            node.disk_state.write_errno = 0
            node.plug()
            node.start()
        for proxy in self.proxies:
            if proxy.store is None:
                proxy.start()
        if self.primary is not None and not self.primary.up:
            self.primary.start()
