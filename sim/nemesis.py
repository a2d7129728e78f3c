"""Fault injection for the simulator: crashes, partitions, disk faults and clock jumps.

All faults are healed at the end.
"""

from __future__ import annotations

import asyncio
import dataclasses
import errno
import random

from objectd.device import FULL_RESERVE_BYTES
from sim.cluster import SimCluster, ring_device
from sim.storage import CAPACITY_BYTES, COMMIT_INTERVAL_S

YEAR_US = 365 * 86_400 * 1_000_000


class Nemesis:
    """Injector of seeded random faults, which runs until it is stopped."""

    def __init__(self, cluster: SimCluster, log: list[str]) -> None:
        self._cluster = cluster
        self._rng: random.Random = cluster.fork_rng()
        self._log = log
        self._tasks: list[asyncio.Task[None]] = []
        # Only one disk is corrupted, which replication must tolerate.
        self._failing_node = self._rng.choice(cluster.nodes)
        self._wiped = False

    def start(self) -> None:
        """Start injecting the enabled faults."""
        faults = self._cluster.faults
        plans = (
            (faults.crash_every_s, self._crash),
            (faults.proxy_crash_every_s, self._crash_proxy),
            (faults.partition_every_s, self._partition),
            (faults.ring_every_s, self._change_ring),
            (faults.rot_every_s, self._corrupt_data),
            (faults.wipe_after_s, self._wipe),
            (faults.full_every_s, self._fill_disk),
            (faults.write_error_every_s, self._fail_writes),
            (faults.unplug_every_s, self._unplug),
            (faults.older_copy_after_s, self._restore_old_copy),
            (faults.clock_jump_every_s, self._jump_clock),
        )
        for interval_s, action in plans:
            if interval_s:
                self._tasks.append(asyncio.ensure_future(self._repeat(interval_s, action)))

    async def stop(self) -> None:
        """Stop injecting faults and heal the cluster."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self._cluster.clear_faults()

    async def _repeat(self, interval_s: float, action) -> None:  # type: ignore[no-untyped-def]  # noqa: ANN001
        while True:
            await asyncio.sleep(interval_s * (0.3 + 1.4 * self._rng.random()))
            await action()

    def _log_event(self, text: str) -> None:
        self._log.append(f"{self._cluster.loop.now:.6f} {text}")

    async def _crash(self) -> None:
        """Kill one process, or occasionally several, and restart them after a delay."""
        count = self._rng.choice((1, 1, 1, 2, 4))
        up = [process for process in self._cluster.processes.values() if process.server]
        victims = self._rng.sample(up, min(count, len(up)))
        power_loss = self._rng.random() < self._cluster.faults.power_loss_rate
        for process in victims:
            self._log_event(f"kill {process.name} power_loss={power_loss}")
            process.kill(power_loss=power_loss)
        await asyncio.sleep(0.05 + 0.6 * self._rng.random())
        for process in victims:
            self._log_event(f"start {process.name}")
            process.start()

    async def _crash_proxy(self) -> None:
        proxy = self._rng.choice(self._cluster.proxies)
        if proxy.store is None:
            return
        self._log_event(f"kill {proxy.name}")
        proxy.kill()
        await asyncio.sleep(0.05 + 0.3 * self._rng.random())
        proxy.start()

    async def _corrupt_data(self) -> None:
        """Corrupt data on the failing disk."""
        damage = self._failing_node.disk_state.corrupt()
        if damage:
            self._log_event(f"rot {self._failing_node.name} {damage}")

    async def _change_ring(self) -> None:
        """Start a ring change to a random set of at least three devices.

        The primary node is sometimes killed and restarted first.
        """
        primary = self._cluster.primary
        if primary is None:
            return
        if primary.up and self._rng.random() < 0.2:
            self._log_event("kill primary")
            primary.kill()
            await asyncio.sleep(0.05 + 0.5 * self._rng.random())
            primary.start()
        if primary.active:
            return
        intact = [node.number for node in self._cluster.nodes if not node.lost]
        self._start_ring_change(self._rng.sample(intact, self._rng.randint(3, len(intact))))

    def _start_ring_change(self, numbers: list[int]) -> None:
        """Set a ring goal with exactly these devices."""
        primary = self._cluster.primary
        assert primary is not None
        self._log_event(f"ring of {sorted(numbers)}")
        devices_per_process = self._cluster.faults.devices_each
        devices = tuple(ring_device(number, devices_per_process) for number in sorted(numbers))
        goal = dataclasses.replace(self._cluster.draft, devices=devices)
        primary.goal = goal.with_max_replicas()

    async def _wipe(self) -> None:
        """Wipe one ring device, once per run, and start a ring change that replaces it."""
        nodes = self._cluster.nodes
        ring_device_ids = [device.id for device in self._cluster.newest.devices]
        if self._wiped or self._cluster.primary is None:
            return
        self._wiped = True
        victim = self._rng.choice(ring_device_ids)
        self._log_event(f"wipe o{victim}")
        nodes[victim].wipe()
        nodes[victim].start()
        self._start_ring_change([node.number for node in nodes if not node.lost])

    async def _fill_disk(self) -> None:
        """Make a device temporarily full."""
        node = self._rng.choice(self._cluster.nodes)
        self._log_event(f"full {node.name}")
        node.disk_state.capacity_bytes = node.disk_state.used_bytes() + self._rng.randint(
            0, FULL_RESERVE_BYTES
        )
        await asyncio.sleep(0.2 + 1.5 * self._rng.random())
        node.disk_state.capacity_bytes = CAPACITY_BYTES

    async def _fail_writes(self) -> None:
        """Fail a disk's writes temporarily. The kernel drops the unwritten pages."""
        node = self._rng.choice(self._cluster.nodes)
        self._log_event(f"write errors {node.name}")
        node.disk_state.write_errno = errno.EIO
        await asyncio.sleep(0.05 + 0.5 * self._rng.random())
        node.disk_state.write_errno = 0

    async def _unplug(self) -> None:
        """Unplug a disk from its running process and plug it in again later."""
        node = self._rng.choice(self._cluster.nodes)
        self._log_event(f"unplug {node.name}")
        node.unplug()
        await asyncio.sleep(0.05 + 1.5 * self._rng.random())
        self._log_event(f"plug {node.name}")
        node.plug()

    async def _restore_old_copy(self) -> None:
        """Restore the failing disk from an earlier copy."""
        node = self._failing_node
        copy = node.disk_state.copy()
        await asyncio.sleep(
            2 * COMMIT_INTERVAL_S + 1.5 * self._rng.random()
        )  # By then, the machine has recorded newer state for the disk.
        self._log_event(f"older copy {node.name}")
        node.restore_copy(copy)
        await asyncio.sleep(0.3 * self._rng.random())
        node.start()

    async def _jump_clock(self) -> None:
        """Briefly shift one process's clock by years."""
        cluster = self._cluster
        running = [proxy.env for proxy in cluster.proxies if proxy.store is not None]
        env = self._rng.choice([*running, *(process.env for process in cluster.processes.values())])
        years = self._rng.choice((-5, 3, 5))
        self._log_event(f"a clock jumps by {years} years")
        env.skew_us += years * YEAR_US
        await asyncio.sleep(0.02 + 0.3 * self._rng.random())
        env.skew_us -= years * YEAR_US

    async def _partition(self) -> None:
        """Partition random nodes and proxies from the rest, in one or both directions."""
        names = list(self._cluster.processes)
        names += [proxy.name for proxy in self._cluster.proxies]
        names += ["k0"] if self._cluster.primary is not None else []
        side = self._rng.sample(names, self._rng.randint(1, len(names) - 1))
        others = [name for name in names if name not in side]
        one_way = self._rng.random() < self._cluster.faults.one_way_rate
        self._log_event(f"partition {' '.join(sorted(side))} one_way={one_way}")
        for source in side:
            for target in others:
                self._cluster.net.block(source, target)
                if not one_way:
                    self._cluster.net.block(target, source)
        await asyncio.sleep(0.2 + 2.0 * self._rng.random())
        self._cluster.net.heal()
        self._log_event("heal")
