"""Coordinator of ring changes, which publishes one epoch at a time.

It runs on the primary node. Every decision follows from the newest epoch and the devices' reported
contents. The conductor can therefore crash and resume at any point, and two conductors would act
identically. It publishes:

- The stable epoch after a joint one, once every joiner has caught up.
- The next joint epoch towards the goal, once the previous change has emptied its sources.

A device is removed from the ring when it reports being empty or has been silent for a while. The
wait matters because a restarting device may hold a last copy.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple, Protocol

from core.errors import RingstackError, Unavailable
from core.rpc.link import Link
from objectd import wire
from ring.epoch import Epoch
from ring.file import encode_epoch
from store.cluster import Cluster
from store.rebalance.catchup import CatchUp, moving_partitions
from store.rebalance.measure import Movement, movement
from store.register.registers import Registers
from store.repair.peers import call_with_timeout
from store.repair.plan import DeviceSummary
from store.repair.tables import fetch_all, pause_s_after
from store.repair.throttle import Throttle

log = logging.getLogger("ringstack.rebalance")

# Silence after which a device counts as gone. A restarted conductor counts from zero.
LOST_AFTER_S = 30.0


class RingRepository(Protocol):
    """Durable storage of ring epochs and of the goal that the operator applied."""

    def newest(self) -> Epoch:
        """Return the newest published epoch."""
        ...

    async def publish(self, epoch: Epoch) -> None:
        """Store an epoch durably, which puts it in force. May raise OSError or RingstackError."""
        ...

    def store(self, epoch: Epoch) -> None:
        """Store an epoch that is in force but missing from the primary node's disk.

        May raise OSError or Conflict.
        """
        ...

    @property
    def active(self) -> bool:
        """Whether there is a goal that has not been reached."""
        ...

    @property
    def paused(self) -> bool:
        """Whether the operator has paused data movement."""
        ...

    @property
    def aborting(self) -> bool:
        """Whether the change is being rolled back, so that pending moves need not finish."""
        ...

    @property
    def goal_devices(self) -> set[int] | None:
        """IDs of the devices that hold data in the goal, or None without a goal."""
        ...

    def next_epoch(self) -> Awaitable[Epoch | None]:
        """Return the next joint epoch towards the goal, or None if it is reached."""
        ...


class Progress(NamedTuple):
    """Progress of a ring change at the conductor's last step.

    `waiting` counts the partitions whose registers must still be copied to a new replica.
    `pause_s` is the least time that should pass before the next step.
    """

    epoch: int
    joint: bool
    waiting: int
    movement: Movement
    silent: int
    idle: bool = False
    pause_s: float = 0.0


IDLE = Movement(0, 0, 0, 0)


ProgressCallback = Callable[[Progress], None]


class Conductor:
    """Driver of a ring change, advanced by repeated calls to `step`."""

    def __init__(
        self, cluster: Cluster, registers: Registers, repository: RingRepository, throttle: Throttle
    ) -> None:
        self._cluster = cluster
        self._registers = registers
        self._repository = repository
        self._throttle = throttle
        self._catch_up: CatchUp | None = None
        self._catch_up_epoch = 0
        self._silent_since_s: dict[int, float] = {}
        self.last_progress = Progress(0, False, 0, IDLE, 0, idle=True)

    async def step(self) -> Progress:
        """Advance the ring change as far as currently possible.

        Raises:
            RingstackError: The ring cannot be stored or read.
        """
        self.last_progress = await self._step()
        return self.last_progress

    async def _step(self) -> Progress:
        newest = self._repository.newest()
        if newest.number > self._cluster.epoch.number:
            self._cluster.install(newest)
        epoch = self._cluster.epoch
        if epoch.number > newest.number:
            self._repository.store(epoch)
        await self._broadcast_ring(epoch)
        if not epoch.joint and not self._repository.active:
            self._silent_since_s = {}
            return Progress(epoch.number, False, 0, IDLE, 0, idle=True)
        tables = await fetch_all(self._cluster.targets)
        self._track_silence(epoch, tables)
        if not tables or self._has_newer_peer(epoch):
            return Progress(epoch.number, epoch.joint, 0, IDLE, len(self._cluster.targets))
        if epoch.joint:
            return await self._advance_joint_epoch(epoch, tables)
        remaining = movement(epoch, tables, self._repository.goal_devices)
        progress = self._progress(epoch, 0, remaining, tables)
        if (remaining.done or self._repository.aborting) and not self._repository.paused:
            next_epoch = await self._repository.next_epoch()
            if next_epoch is None:
                return progress._replace(idle=True)
            if not self._may_hold_more(epoch, next_epoch, tables):
                await self._publish(next_epoch)
        return progress

    def _track_silence(self, epoch: Epoch, tables: Mapping[int, DeviceSummary]) -> None:
        now_s, since = asyncio.get_running_loop().time(), self._silent_since_s
        silent = (device.id for device in epoch.devices if device.id not in tables)
        self._silent_since_s = {device: since.get(device, now_s) for device in silent}

    def _may_hold_more(
        self, epoch: Epoch, next_epoch: Epoch, tables: Mapping[int, DeviceSummary]
    ) -> bool:
        """Return True if a device that the next ring removes may still hold data.

        Handoff copies count as data. A device that does not respond is assumed to hold data until
        it has been unreachable for LOST_AFTER_S.
        """
        removed = {device.id for device in epoch.devices} - {
            device.id for device in next_epoch.devices
        }
        now_s = asyncio.get_running_loop().time()
        if any(
            now_s - self._silent_since_s[device_id] < LOST_AFTER_S
            for device_id in removed - tables.keys()
        ):
            return True
        return any(
            tables[device].pieces or any(row.registers for row in tables[device].ranges.values())
            for device in removed & tables.keys()
        )

    def _has_newer_peer(self, epoch: Epoch) -> bool:
        """Return True if a device has a newer ring than `epoch`.

        This happens after the primary node's disk is restored from an older copy. The conductor
        must then wait for the newer ring before it decides anything.
        """
        return any(target.link.peer_epoch > epoch.number for target in self._cluster.targets)

    async def _advance_joint_epoch(
        self, epoch: Epoch, tables: dict[int, DeviceSummary]
    ) -> Progress:
        if self._catch_up is None or self._catch_up_epoch != epoch.number:
            self._catch_up = CatchUp(self._cluster, self._registers, self._throttle)
            self._catch_up_epoch = epoch.number
        if not self._repository.paused:
            if self._should_revert(epoch, tables):
                await self._publish(epoch.reverted())
                self._catch_up = None
                return self._progress(epoch, 0, movement(epoch, tables), tables)
            if not self._catch_up.waiting:
                await self._publish(epoch.settled())
                self._catch_up = None
                return self._progress(epoch, 0, movement(epoch, tables), tables)
            await self._catch_up.run()
        waiting = len(self._catch_up.waiting)
        return self._progress(epoch, waiting, movement(epoch, tables), tables)

    def _should_revert(self, epoch: Epoch, tables: dict[int, DeviceSummary]) -> bool:
        """Return True if the partition moves that the current epoch began should be undone.

        A move's destination device must be absent from the target ring. In addition, that device
        must be unresponsive, or the ring change must be rolling back.
        """
        assert self._catch_up is not None
        goal_devices, aborting = self._repository.goal_devices, self._repository.aborting
        if goal_devices is None:
            return False
        width = epoch.index_replicas
        for partition in moving_partitions(epoch) if aborting else self._catch_up.waiting:
            source = epoch.source(partition, width)
            assert source is not None
            joiner = epoch.primaries(partition, width)[source.replica].id
            if joiner not in goal_devices and (aborting or joiner not in tables):
                return True
        return False

    def _progress(
        self, epoch: Epoch, waiting: int, remaining: Movement, tables: dict[int, DeviceSummary]
    ) -> Progress:
        silent = len(self._cluster.targets) - len(tables)
        pause_s = 0.0 if epoch.joint and not waiting else pause_s_after(tables)
        return Progress(epoch.number, epoch.joint, waiting, remaining, silent, pause_s=pause_s)

    async def _publish(self, epoch: Epoch) -> None:
        """Publish and install the successor of the ring in force.

        Raises:
            Unavailable: Another successor is already in force.
        """
        if epoch.number != self._cluster.epoch.number + 1:
            raise Unavailable("OtherRing", f"epoch {epoch.number} is based on an outdated ring")
        await self._repository.publish(epoch)
        self._cluster.install(epoch)
        kind = "joint" if epoch.joint else "stable"
        log.info("published %s epoch %d", kind, epoch.number)

    async def _broadcast_ring(self, epoch: Epoch) -> None:
        """Send the ring to every node that lacks it, including idle nodes."""
        behind = {
            target.link.address: target.link
            for target in self._cluster.targets
            if target.link.up and target.link.peer_epoch != epoch.number
        }

        if not behind:
            return
        data = encode_epoch(epoch)

        async def send_ring(link: Link) -> None:
            with contextlib.suppress(Unavailable):
                await call_with_timeout(link, wire.PUSH_RING, 0, b"", data)

        await asyncio.gather(*(send_ring(link) for link in behind.values()))


async def run_conductor(
    conductor: Conductor, every_s: float, on_progress: ProgressCallback
) -> None:
    """Call `step` every `every_s` seconds forever, reporting progress to the callback."""
    while True:
        try:
            on_progress(await conductor.step())
        except (RingstackError, OSError) as error:
            log.warning("the ring change cannot advance yet: %s", error)
        await asyncio.sleep(every_s)
