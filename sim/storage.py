"""Simulated storage machines, their objectd processes and their devices.

A device's disk state survives its process, and the newest ring survives all processes of its
machine. As in production, a failed device is reopened (`objectd.maintenance.device_recovery`) once
it accepts writes. The other devices of its process are unaffected.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Protocol

from core.errors import Corrupt, Unavailable
from objectd import wire
from objectd.acceptor import RANGE_END
from objectd.device import Device
from objectd.identity import DeviceIdentity
from objectd.index import rows
from objectd.index.interface import REBUILD_CODES
from objectd.index.memory import MemoryIndex
from objectd.maintenance import compact
from objectd.maintenance.device_recovery import DeviceMaintenance
from objectd.maintenance.scrub import Scrub
from objectd.placement import Placement
from objectd.reclaim import Done, Name
from objectd.rollback_marker import MarkerValues, detect_rollback, marker_values
from objectd.rpc.server import ObjectServer
from ring.epoch import Epoch
from sim.disk import DiskState, SimDisk
from sim.env import SimCounters, SimEnv
from sim.faults import Faults
from sim.loop import SimLoop
from sim.mutant_classes import BROKEN_ACCEPTORS, BROKEN_DEVICES
from sim.net import Net

KEY = b"simulated installation key......"
PORT = 7000
PART_POWER = 4
SEED = 11
CAPACITY_BYTES = 1 << 30
COMMIT_INTERVAL_S = 0.3
REOPEN_INTERVAL_S = 0.3
SCRUB_INTERVAL_S = 0.7
SCRUB_BYTES_S = 1e9


class Cluster(Protocol):
    """The parts of `sim.cluster.SimCluster` that storage processes and devices use."""

    loop: SimLoop
    net: Net
    faults: Faults
    broken: frozenset[str]
    undetected_losses: list[str]
    nodes: list[ObjectNode]
    counter_tables: dict[str, SimCounters]

    @property
    def newest(self) -> Epoch:
        """The newest ring epoch."""

    def fork_rng(self) -> random.Random:
        """Return an independent random generator for one component."""

    def draw_skew_us(self) -> int:
        """Return a random clock skew for one process, in microseconds."""


class Machine:
    """State shared by a machine's processes: the newest ring that any of them stored."""

    def __init__(self, epoch: Epoch) -> None:
        self.epoch = epoch

    def store(self, epoch: Epoch) -> None:
        """Store a ring epoch, unless it is not newer than the current one."""
        if epoch.number > self.epoch.number:
            self.epoch = epoch


class ObjectProcess:
    """Simulated objectd process and the devices that it serves."""

    def __init__(self, cluster: Cluster, name: str, machine: Machine) -> None:
        self._cluster = cluster
        self.name = name
        self.machine = machine
        self.env = SimEnv(
            cluster.loop, cluster.fork_rng(), cluster.draw_skew_us(), cluster.counter_tables
        )
        self.nodes: list[ObjectNode] = []
        self.server: ObjectServer | None = None
        self._opened: list[Device] = []
        self._maintenance: DeviceMaintenance | None = None

    def start(self) -> None:
        """Open the devices and start serving."""
        if self.server is None:
            self._cluster.loop.run_as(self.name, self._start)

    def _start(self) -> None:
        self.server = ObjectServer(
            self.env, KEY, {}, Placement(self.machine.epoch, self.machine.store)
        )
        self._opened = []
        self._maintenance = DeviceMaintenance(self.server, self._opened, self._usable)
        self._open_missing()
        asyncio.ensure_future(self.server.frames.listen(f"tcp:{self.name}:{PORT}"))  # noqa: RUF006
        asyncio.ensure_future(self._open_forever())  # noqa: RUF006

    async def _open_forever(self) -> None:
        while True:
            await asyncio.sleep(REOPEN_INTERVAL_S)
            self._open_missing()

    def _open_missing(self) -> None:
        assert self._maintenance is not None
        open_ids = {device.identity.device for device in self._opened}
        for node in self.nodes:
            if node.number not in open_ids and node.may_open:
                device = node.open(self.env)
                self._opened.append(device)
                self._maintenance.add_device(device)

    async def _usable(self, device: Device) -> bool:
        disk_state = self._cluster.nodes[device.identity.device].disk_state
        return not (disk_state.unplugged or disk_state.write_errno)

    def kill(self, *, power_loss: bool) -> None:
        """Kill the process immediately. A power loss also discards unsynced data."""
        self.env.on_exit()
        for node in self.nodes:
            node.release()
        self._cluster.net.cut_node(self.name)
        self._cluster.loop.cancel_node(self.name)
        self.server = None
        if power_loss:
            for node in self.nodes:
                node.lose_power()


def registers_of(device: Device) -> dict[bytes, bytes]:
    """Return the ballot of every register on a device."""
    entries = device.index.scan(rows.REGISTER_TABLE, rows.after_table(rows.REGISTER_TABLE))
    return {key: rows.peek_ballot(value) for key, value in entries}


class ObjectNode:
    """One simulated device: its disk state and its open and close logic."""

    def __init__(self, cluster: Cluster, number: int, process: ObjectProcess) -> None:
        self._cluster = cluster
        self.number = number
        self.name = f"o{number}"
        self.process = process
        process.nodes.append(self)
        self.disk_state = DiskState(cluster.fork_rng(), cluster.faults)
        self.disk_state.skip_sync = "skip-sync" in cluster.broken
        self.disk_state.trust_cache = "cache-is-evidence" in cluster.broken
        self.disk_state.preallocate_bytes = 700
        self.index = MemoryIndex()
        # The open count and other device state that its machine has recorded.
        self._open_count = 0
        self._marker_values = MarkerValues()
        # Register ballots when the device was last closed.
        self._ballots_at_close: dict[bytes, bytes] = {}
        self._maybe_forgotten: set[Name] = set()
        self.lost = False  # The device lost all data and has not been replaced yet.
        self.scrub: Scrub | None = None
        self._disk: SimDisk | None = None
        self._device: Device | None = None
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def server(self) -> ObjectServer | None:
        """Running object server, or None."""
        return self.process.server

    @property
    def up(self) -> bool:
        """True if the device's process is running."""
        return self.server is not None

    @property
    def epoch(self) -> Epoch:
        """Newest ring epoch stored on the device's machine."""
        return self.process.machine.epoch

    @epoch.setter
    def epoch(self, epoch: Epoch) -> None:
        self.process.machine.epoch = epoch

    def device(self) -> Device:
        """Return the open device. Raises Unavailable if no running process serves it."""
        served = self.server and self.server.devices.get(self.number)
        if not served:
            raise Unavailable("NotServed", f"{self.name} is not served")
        return served

    def start(self) -> None:
        """Start the device's process."""
        self.process.start()

    def kill(self, *, power_loss: bool) -> None:
        """Kill the device's process. See `ObjectProcess.kill`."""
        self.process.kill(power_loss=power_loss)

    # -- Opening and closing ----------------------------------------------------------------------

    @property
    def may_open(self) -> bool:
        """True if the disk is present and writable.

        A wiped device must also wait until it has left the ring.
        """
        expected = any(device.id == self.number for device in self._cluster.newest.devices)
        return not (
            self.disk_state.unplugged or self.disk_state.write_errno or (self.lost and expected)
        )

    def open(self, env: SimEnv) -> Device:
        """Recover and open the device for a process."""
        broken = self._cluster.broken
        if self.lost:
            self.lost, self._open_count, self._marker_values = False, 0, MarkerValues()
        if "damage-is-torn" in broken:
            self.disk_state.truncate_at_damage()
        self._disk = SimDisk(self.disk_state)
        identity = DeviceIdentity(self.number, self.name, "sim", PART_POWER, SEED)
        device_class = next(
            (BROKEN_DEVICES[name] for name in sorted(broken & BROKEN_DEVICES.keys())), Device
        )
        try:
            device = device_class(env, self._disk, self.index, identity)
        except Corrupt as error:
            if error.code not in REBUILD_CODES:
                raise
            self.index = self.index.crash()  # Retry as the next open attempt would.
            device = device_class(env, self._disk, self.index, identity)
        device.release = self.release
        self._watch_failed_forgets(device)
        for mutant in broken & BROKEN_ACCEPTORS.keys():
            device.acceptor = BROKEN_ACCEPTORS[mutant](device.acceptor.floor_us)
        # With these mutants, the machine's own record would hide the bug.
        skip_marker_check = broken & {"damage-is-torn", "cache-is-evidence", "index-trusted"}
        if not skip_marker_check:
            detect_rollback(device, self._open_count, self._marker_values)
        self._open_count, self._marker_values = device.state.opened, marker_values(device)
        self._device = device
        self._check_no_silent_loss(device)
        self.scrub = Scrub(device, rate_bytes_s=SCRUB_BYTES_S)
        self._tasks = [asyncio.ensure_future(self._commit_forever(device))]
        if self._cluster.faults.rot_every_s:
            self._tasks.append(asyncio.ensure_future(self._scrub_forever(self.scrub)))
        if self._cluster.faults.compact_every_s:
            self._tasks.append(asyncio.ensure_future(self._compact_forever(device)))
        return device

    def _watch_failed_forgets(self, device: Device) -> None:
        """Collect the registers of failed FORGET writes, which may have reached the disk anyway."""
        write_forget = device.reclaim.write_forget

        def watched(range_id: bytes, names: Sequence[Name], done: Done, **options: Any) -> None:
            def written(error: OSError | None) -> None:
                if error is not None:
                    self._maybe_forgotten |= {(range_id + name, ballot) for name, ballot in names}
                done(error)

            write_forget(range_id, names, written, **options)

        device.reclaim.write_forget = watched  # type: ignore[method-assign]

    def release(self) -> None:
        """Release the device after it was closed or its process ended."""
        if self._disk is None or self._device is None:
            return
        if not self._device.index_incomplete and not self._device.broken:
            # The log may already record these tombstones as reclaimed.
            forgetting = self._device.reclaim.is_forgetting
            registers = registers_of(self._device).items()
            self._ballots_at_close = {
                name: ballot
                for name, ballot in registers
                if not forgetting(name[1:]) and (name[1:], ballot) not in self._maybe_forgotten
            }
        self._disk.dead = True
        self._disk = self._device = None
        trusted = "index-trusted" in self._cluster.broken
        self.index = self.index.crash(trusted=trusted)
        for task in self._tasks:
            task.cancel()

    def _check_no_silent_loss(self, device: Device) -> None:
        """Record a violation if a reopened device has lost registers without detecting the loss.

        Every register that the device held when it closed was synced, so it must still have the
        same or a newer ballot. Registers at or below their range's tombstone floor are exempt,
        because garbage collection may have deleted them. So are the registers of retired ranges.
        """
        if device.state.doubt:
            return
        ballots = registers_of(device)
        lost = [
            name
            for name, ballot in self._ballots_at_close.items()
            if max(ballots.get(name, b""), device.reclaim.floor(name[1:RANGE_END])) < ballot
            and device.stats(name[1:RANGE_END]).stage != wire.RETIRED_STAGE
        ]
        if lost:
            self._cluster.undetected_losses.append(
                f"{self.name} lost {len(lost)} registers without detecting the loss"
            )

    def lose_power(self) -> None:
        """Discard unsynced data and the untrusted index, which is rebuilt from the log."""
        self.disk_state.crash()
        if "index-trusted" not in self._cluster.broken:
            self.index = MemoryIndex()

    async def _commit_forever(self, device: Device) -> None:
        while True:
            await asyncio.sleep(COMMIT_INTERVAL_S)
            if device.uncommitted:
                device.commit_index()
            else:
                device.log.close_group()
            self._marker_values = marker_values(device)

    async def _compact_forever(self, device: Device) -> None:
        every_s = self._cluster.faults.compact_every_s
        while True:
            await asyncio.sleep(every_s)
            with suppress(OSError):  # Treat this as a failing device; the others continue.
                await compact.run_maintenance(device)

    @staticmethod
    async def _scrub_forever(scrub: Scrub) -> None:
        while True:
            await asyncio.sleep(SCRUB_INTERVAL_S)
            await scrub.run_round()

    async def run_scrub(self) -> None:
        """Run one scrub round in this node's process.

        Raises:
            Unavailable: The device is unplugged or has failed.
        """
        scrub = self.scrub
        assert scrub is not None
        loop = self._cluster.loop
        round_: asyncio.Task[int] = loop.run_as(
            self.process.name, lambda: loop.create_task(scrub.run_round())
        )
        try:
            await round_
        except OSError as error:
            raise Unavailable("NotScrubbed", f"{self.name}: {error}") from None

    # -- Disk faults ------------------------------------------------------------------------------

    def wipe(self) -> None:
        """Cut the power and erase the device."""
        self.kill(power_loss=True)
        self.disk_state.wipe()
        self.index = MemoryIndex()
        self._ballots_at_close = {}
        self.lost = True

    def unplug(self) -> None:
        """Unplug the disk from its running process, losing unsynced data."""
        self.disk_state.unplugged = True
        if self._disk is not None:
            self._disk.unplugged = True
        self.disk_state.crash()
        self.index.distrust()

    def plug(self) -> None:
        """Plug the disk in again."""
        self.disk_state.unplugged = False

    def restore_copy(self, copy: dict[str, bytes]) -> None:
        """Cut the power and replace the disk's files with a `DiskState.copy` result."""
        self.kill(power_loss=True)
        self.disk_state.wipe()
        self.disk_state.files = {path: bytearray(data) for path, data in copy.items()}
        self.index = MemoryIndex()
