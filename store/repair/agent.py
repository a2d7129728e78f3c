"""The repair loop, which compares the devices' tables and repairs differences.

An agent works for the devices of its own node. Damage that a device reports, whether a reader or
the scrub found it, is repaired within a second. Everything else waits for the next pass.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from itertools import chain
from typing import NamedTuple

from core.errors import RingstackError
from objectd import maintenance_wire, wire
from ring.epoch import Epoch
from store.cluster import Cluster, Target
from store.cluster_store import ClusterStore
from store.repair.blobs import BlobRepair
from store.repair.missing import (
    Replica,
    count_assigned,
    count_unavailable,
    lacking_pieces,
    lacking_registers,
)
from store.repair.peers import call_for_body
from store.repair.plan import (
    DeviceSummary,
    moving_pieces,
    plan_piece_repair,
    plan_pushes,
    plan_range_repair,
)
from store.repair.registers import CompareSchedule, RegisterRepair
from store.repair.resync import resync_device
from store.repair.tables import fetch_all
from store.repair.throttle import Throttle
from store.repair.tracker import TableTracker

log = logging.getLogger("ringstack.repair")

EVERY_S = 20.0
BUSY_EVERY_S = 1.0  # Interval after a pass that found work.
HEAL_EVERY_S = 0.5
HEAL_MAX = 100  # Damaged items of each kind fetched from one device at a time.
WATCH_EVERY_S = 0.5
LAG_SAMPLE_EVERY_S = 0.05
PARTITION_CONCURRENCY = 8  # Index partitions repaired concurrently on one device.


class PassResult(NamedTuple):
    """The counts of one repair pass.

    `complete` means that every queried device responded. `postponed` counts pieces that could not
    be restored because a device did not respond or too few other pieces exist, as after a writer
    crash.
    """

    registers: int
    blobs: int
    handoffs: int
    complete: bool
    postponed: int = 0


class Healed(NamedTuple):
    """Counts of the damaged records that were and were not replaced."""

    replaced: int
    postponed: int


async def run_repair_pass(
    cluster: Cluster,
    store: ClusterStore,
    throttle: Throttle,
    local: AbstractSet[int] | None = None,
    *,
    moving: bool = True,
    compared: CompareSchedule | None = None,
    tracker: TableTracker | None = None,
) -> PassResult:
    """Compare the partitions of the `local` devices (default all) once, and repair those devices.

    If `moving` is false, partitions affected by the last ring change stay in place. The last two
    arguments are carried from pass to pass. `compared` avoids rescanning large ranges that are
    being written. `tracker` skips the unchanged partitions of the `local` devices.
    """
    placement = cluster.placement
    epoch, peers = placement.epoch, placement.targets
    tracker = tracker or TableTracker()
    if local is None:
        tables = await fetch_all(peers.values())
        local, complete = peers.keys(), len(tables) == len(peers)
    else:
        local = local & peers.keys()
        tables, complete = await tracker.fetch(placement, local)
    if cluster.placement is not placement:
        # The tables belong to two different rings.
        return PassResult(0, 0, 0, complete=False)
    pieces = BlobRepair(cluster, store.blobs, throttle)
    local_targets = [peers[device] for device in sorted(local & tables.keys())]
    resyncs = [
        resync_device(cluster, store.registers, throttle, device) for device in local_targets
    ]
    complete &= all(await asyncio.gather(*resyncs))
    registers = RegisterRepair(cluster, store.registers, throttle, compared)
    incomplete: set[Replica] = set()
    for device in local_targets:
        peers_by_partition = plan_range_repair(epoch, tables, device.device)
        incomplete.update(lacking_registers(epoch, tables, device.device, peers_by_partition))
        tracker.incomplete_count = max(tracker.incomplete_count, len(incomplete))
        differences = list(peers_by_partition.items())
        for partition, _ in differences:
            tracker.compare_again(device.device, maintenance_wire.INDEX, partition)
        for start in range(0, len(differences), PARTITION_CONCURRENCY):
            pulls = [
                _pull(registers, device, [peers[peer_id] for peer_id in differing], partition)
                for partition, differing in differences[start : start + PARTITION_CONCURRENCY]
            ]
            complete &= all(await asyncio.gather(*pulls))
    await _drop_stray_ranges(epoch, tables, local_targets, tracker)
    fills, releases = plan_piece_repair(epoch, tables, [target.device for target in local_targets])
    incomplete.update(lacking_pieces(epoch, tables, fills))
    tracker.incomplete_count = len(incomplete)
    for task in fills + releases:
        tracker.compare_again(task.device, task.policy, task.partition)
    fills += plan_pushes(epoch, releases, tables, local)
    if not moving:
        moved = moving_pieces(epoch)
        fills = [fill for fill in fills if (fill.policy, fill.partition) not in moved]
        releases = [
            handoff for handoff in releases if (handoff.policy, handoff.partition) not in moved
        ]
    await pieces.fill(fills)
    if moving and not pieces.postponed:
        tracker.incomplete_count = 0  # The differences were repaired, or were writes in flight.
    complete &= await pieces.release_handoffs(releases)
    return PassResult(
        registers.copied, pieces.restored, pieces.handoffs_released, complete, pieces.postponed
    )


async def _drop_stray_ranges(
    epoch: Epoch,
    tables: Mapping[int, DeviceSummary],
    local_targets: Sequence[Target],
    tracker: TableTracker,
) -> None:
    """Request that devices drop ranges that moved away. Each device verifies this."""
    for device in local_targets:
        strays = [
            partition
            for partition, row in tables[device.device].ranges.items()
            if row.registers
            and all(member.id != device.device for member in chain(*epoch.index_sets(partition)))
        ]
        for partition in strays:
            tracker.compare_again(device.device, maintenance_wire.INDEX, partition)
        for partition in strays:
            head = wire.encode(maintenance_wire.DropRanges(partition, epoch.number))
            try:
                await call_for_body(device.link, wire.DROP_RANGES, device.device, head)
            except RingstackError as error:
                log.debug(
                    "dropping stray ranges on device %d failed: %s", device.device, error.message
                )
                break


async def _pull(
    repair: RegisterRepair, device: Target, peers: Sequence[Target], partition: int
) -> bool:
    """Update a device's partition from its peers; return False if one fails."""
    complete = True
    for peer in peers:
        try:
            await repair.pull_partition(device, peer, partition)
        except RingstackError as error:
            log.debug("repair of device %d failed: %s", device.device, error.message)
            complete = False
    return complete


async def heal(
    cluster: Cluster, store: ClusterStore, throttle: Throttle, local: AbstractSet[int] | None = None
) -> Healed:
    """Replace the pieces and registers that local devices have reported as damaged."""
    registers = RegisterRepair(cluster, store.registers, throttle)
    pieces = BlobRepair(cluster, store.blobs, throttle)
    head = wire.encode(maintenance_wire.DamagesCall(HEAL_MAX))
    for device in _targets_of(cluster, local):
        try:
            body = await call_for_body(device.link, wire.DAMAGES, device.device, head)
            damages = maintenance_wire.decode_damages(body)
            await pieces.heal(device, damages.pieces)
            for lost in damages.registers:
                await registers.relearn(device, lost)
        except RingstackError as error:
            log.debug(
                "replacing the damaged records of device %d failed: %s",
                device.device,
                error.message,
            )
    return Healed(pieces.restored + registers.copied, pieces.postponed)


def _targets_of(cluster: Cluster, devices: AbstractSet[int] | None) -> list[Target]:
    targets = cluster.placement.targets
    if devices is None:
        return cluster.targets
    return [targets[device] for device in sorted(devices) if device in targets]


class Agent:
    """The long-running repair agent for one node's devices.

    Its throttle may be changed while it runs. Repair is idempotent, so any number of agents may
    run. `every_s` is the interval between idle passes.
    """

    def __init__(
        self, cluster: Cluster, store: ClusterStore, node: str, every_s: float = EVERY_S
    ) -> None:
        self._every_s = every_s
        self._cluster = cluster
        self._store = store
        self._node = node
        self.throttle = Throttle()
        self.moving = True  # False while a rebalance is paused.
        self.last_result = PassResult(0, 0, 0, complete=False)
        self._compared: CompareSchedule = {}
        self._tracker = TableTracker()
        self._local: tuple[int, set[int]] = (0, set())  # An epoch number and its local devices.
        self._pass_requested = asyncio.Event()
        self._read_only: set[int] = set()  # Local devices that have failed, but still respond.
        # The number of unavailable replicas, after the inputs from which it was computed.
        self._unavailable: tuple[object, int] = (None, 0)

    def request_pass(self) -> None:
        """Start the next pass immediately, and include the unchanged partitions."""
        self._tracker.request_full_comparison()
        self._pass_requested.set()

    def missing_replicas(self) -> tuple[int, int]:
        """Return the unavailable and the incomplete partition replicas of the latest pass."""
        epoch, silent, local = self._cluster.epoch, self._tracker.silent, self._local_devices()
        read_only = (self._read_only & local) - silent
        inputs = epoch.number, silent, read_only
        if self._unavailable[0] != inputs:
            count = count_unavailable(epoch, local, silent) + count_assigned(epoch, read_only)
            self._unavailable = inputs, count
        return self._unavailable[1], self._tracker.incomplete_count

    def _local_devices(self) -> set[int]:
        epoch = self._cluster.epoch
        if self._local[0] != epoch.number:
            local = {device.id for device in epoch.devices if device.node == self._node}
            self._local = epoch.number, local
        return self._local[1]

    async def run(self) -> None:
        """Run periodic repair passes, and repair reported damage immediately."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.watch_client_load())
            group.create_task(self._sample_loop_lag())
            group.create_task(self._heal_loop())
            group.create_task(self._repair_loop())

    async def _repair_loop(self) -> None:
        while True:
            await self._wait_for_next_pass()
            result = await run_repair_pass(
                self._cluster,
                self._store,
                self.throttle,
                self._local_devices(),
                moving=self.moving,
                compared=self._compared,
                tracker=self._tracker,
            )
            self.last_result = result
            if result.registers or result.blobs or result.handoffs:
                log.info(
                    "repaired %d registers and %d blobs, released %d handoff copies",
                    result.registers,
                    result.blobs,
                    result.handoffs,
                )

    async def _wait_for_next_pass(self) -> None:
        """Wait for the next pass, briefly if the last found work or the ring changed."""
        busy = self.last_result.registers or self.last_result.blobs or self.last_result.handoffs
        every_s = BUSY_EVERY_S if busy else self._every_s
        wait_s = every_s * (0.75 + 0.5 * self._cluster.env.random())
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await self._pass_requested.wait()
        self._pass_requested.clear()

    async def _heal_loop(self) -> None:
        every_s = HEAL_EVERY_S
        while True:
            await asyncio.sleep(every_s)
            healed = await heal(self._cluster, self._store, self.throttle, self._local_devices())
            if healed.replaced:
                log.info("replaced %d damaged records", healed.replaced)
            # Other copies are unreachable but may return.
            stuck = healed.postponed and not healed.replaced
            every_s = min(2 * every_s, EVERY_S) if stuck else HEAL_EVERY_S

    async def _sample_loop_lag(self) -> None:
        """Measure CPU contention from event loop delay, and report it to the throttle."""
        loop = asyncio.get_running_loop()
        while True:
            expected_s = loop.time() + LAG_SAMPLE_EVERY_S
            await asyncio.sleep(LAG_SAMPLE_EVERY_S)
            now_s = loop.time()
            self.throttle.record_lag(now_s - expected_s, now_s)

    async def watch_client_load(self) -> None:
        """Poll the local devices' client load and report it to the throttle."""
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(WATCH_EVERY_S)
            for target in _targets_of(self._cluster, self._local_devices()):
                if not target.link.up:
                    # Compare all ranges again as soon as the device is back.
                    self._compared.clear()
                    continue
                try:
                    body = await call_for_body(target.link, wire.STATUS, target.device, b"")
                except RingstackError:
                    continue
                for status in wire.decode_status(body):
                    if status.writable:
                        self._read_only.discard(status.device)
                    else:
                        self._read_only.add(status.device)
                    self.throttle.record_client_calls(
                        status.device, status.client_calls, loop.time()
                    )
