"""RPC handlers for ring epochs, and cleanup of ranges that move between devices.

A device starts empty for each partition that moves to it. Data left from an earlier time as a
replica could predate a deletion whose tombstone all other replicas have reclaimed.
"""

from __future__ import annotations

import asyncio
import errno
import itertools
import logging
from bisect import bisect_right
from collections.abc import Callable, Coroutine, Iterable, MutableMapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Any, NamedTuple

from core.errors import Conflict, Corrupt
from core.rpc.frame import Frame
from core.rpc.link import FrameServer, ReplySink, ServerConnection
from objectd import maintenance_wire, wire
from objectd.device import Device
from objectd.index import rows
from objectd.index.partition_digest import scan_partitions
from objectd.placement import Placement
from objectd.state import followed_ring
from ring.epoch import Epoch
from ring.file import decode_epoch, encode_epoch

log = logging.getLogger("ringstack.objectd")

PURGE_BATCH = 500
WRITE_TIMEOUT_S = 20.0  # A device that takes longer for one write counts as failed.
ADMIT_RETRY_S = 5.0

Slot = tuple[int, bytes]


class PendingWrite(NamedTuple):
    """A device with a pending write, and the deadline for that write."""

    device: Device
    until_s: float


class RingCalls:
    """The ring state and ring handlers of one objectd process.

    `writing` returns the registers whose accepts are being written.
    """

    def __init__(
        self,
        frames: FrameServer,
        devices: MutableMapping[int, Device],
        placement: Placement,
        writing: Callable[[], AbstractSet[Slot]],
        spawn: Callable[[Coroutine[Any, Any, None]], None],
    ) -> None:
        self._frames = frames
        self._devices = devices
        self._writing = writing
        self._spawn = spawn
        self._draining: dict[Slot, PendingWrite] = {}
        self._install_lock = asyncio.Lock()
        self.placement = placement
        frames.epoch = placement.epoch.number
        self.process_operations = {wire.RING: self._send_ring, wire.PUSH_RING: self._push_ring}
        self.operations = {wire.DROP_RANGES: self._drop_ranges}

    # -- Epoch changes ----------------------------------------------------------------------------

    def admit(self, device: Device) -> None:
        """Start serving a device once it has caught up with the current ring.

        If partitions moved to the device while it was offline, its old data in those partitions is
        removed first. If the device holds a newer ring than this process, that ring is installed. A
        device that should hold data but was never written must resynchronise from other replicas.
        """
        epoch = self.placement.epoch
        if _is_unexpectedly_empty(device, epoch):
            try:
                device.begin_doubt()
            except OSError as error:
                mark_failed(device, error)
                return
        if self._install_lock.locked():
            self._spawn(self._admit(device))  # Wait for the ring that is being installed.
        elif device.state.epoch == epoch.number:
            self._devices[device.identity.device] = device
        elif device.state.epoch > epoch.number or _newly_joined_partitions(device, epoch):
            self._spawn(self._admit(device))
        elif self._try_adopt_ring(device, epoch):
            self._devices[device.identity.device] = device

    @staticmethod
    def _try_adopt_ring(device: Device, epoch: Epoch) -> bool:
        try:
            device.adopt_ring(epoch)
        except OSError as error:
            mark_failed(device, error)
            return False
        return True

    async def _admit(self, device: Device) -> None:
        """Admit a device, retrying after local errors such as a full disk."""
        logged = False
        while device.log.failed is None:
            try:
                if device.state.epoch > self.placement.epoch.number:
                    await self._install_stored_ring(device)
                async with self._install_lock:
                    if device.state.epoch <= self.placement.epoch.number:
                        if await self._adopt_ring(device, self.placement.epoch):
                            self._devices[device.identity.device] = device
                        return
            except (OSError, Corrupt, Conflict) as error:
                if not logged:
                    log.error("%s is not served yet: %s", device.identity.name, error)
                logged = True
            await asyncio.sleep(ADMIT_RETRY_S)

    async def _install_stored_ring(self, device: Device) -> None:
        """Install the ring stored on a device. Raise OSError, Corrupt or Conflict on failure."""
        ring = followed_ring(device.disk, device.identity.name)
        if ring is None or ring.number < device.state.epoch:
            raise Corrupt(
                "NoRing", f"the device last used ring {device.state.epoch}, which is missing"
            )
        log.warning("%s last used ring %d", device.identity.name, ring.number)
        await self.install(ring)

    async def _adopt_ring(self, device: Device, epoch: Epoch) -> bool:
        """Clear the partitions that a device joins and move it to `epoch`.

        On error, mark the device as failed and return False.
        """
        try:
            await _purge_partitions(device, _newly_joined_partitions(device, epoch))
            async with asyncio.timeout(WRITE_TIMEOUT_S):
                await device.env.offload(lambda: device.adopt_ring(epoch))
        except Corrupt as error:
            device.on_index_corrupt(error)
            return False
        except OSError as error:  # This includes TimeoutError.
            mark_failed(device, error)
            return False
        return True

    async def install(self, epoch: Epoch) -> None:
        """Store and activate a newer ring.

        A device that cannot follow the ring is no longer served and does not block the others.

        In-flight accepts for an older replica set may still become durable. Calls for the newer set
        are not served until then, so that reads at the new epoch see those accepts. A device that
        does not finish them counts as failed.

        Raises:
            OSError: The ring cannot be stored.
            Conflict: The ring conflicts with the known one.
        """
        async with self._install_lock:
            old = self.placement.epoch
            if epoch.number <= old.number:
                return
            devices = list(self._devices.items())
            followed = await asyncio.gather(
                *(self._adopt_ring(device, epoch) for _, device in devices)
            )
            for (number, _), adopted in zip(devices, followed, strict=True):
                if not adopted:
                    self._devices.pop(number, None)
            _revoke_counters(device for _, device in devices)
            self.placement.install(epoch)
            self._start_drain()

    def _start_drain(self) -> None:
        """Start waiting for the in-flight writes of all served devices."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + WRITE_TIMEOUT_S
        for slot in self._writing():
            device = self._devices.get(slot[0])
            if device is not None:
                self._draining.setdefault(slot, PendingWrite(device, until_s))
        if self._draining:
            loop.call_at(until_s, self._fail_overdue_devices, until_s)
        self.on_write_done(None)

    def _fail_overdue_devices(self, now_s: float) -> None:
        """Fail devices whose writes from before a ring change have missed the deadline."""
        for slot, (device, until_s) in list(self._draining.items()):
            if until_s > now_s:
                continue
            del self._draining[slot]
            if self._devices.get(slot[0]) is device:
                del self._devices[slot[0]]
                mark_failed(device, TimeoutError("a write did not complete before the deadline"))
        self.on_write_done(None)

    def on_write_done(self, slot: Slot | None) -> None:
        """Record that an accept is durable or has failed."""
        if slot is not None:
            self._draining.pop(slot, None)
        if not self._draining:
            self._frames.epoch = self.placement.epoch.number

    def reject_misplaced(
        self, connection: ReplySink, call: Frame, range_id: bytes, config: int
    ) -> bool:
        """Reject a call if the caller and this process disagree on the range's replica set.

        `config` is the ring epoch in which the caller's replica set took effect. A call for a new
        set is also rejected until writes for the old set finish. Return True if the call was
        rejected.
        """
        status = self.misplaced_status(range_id, config)
        if status is None:
            return False
        connection.reply(call, status)
        return True

    def misplaced_status(self, range_id: bytes, config: int) -> int | None:
        """Return the status with which `reject_misplaced` would reply, or None."""
        status = self.placement.rejection_status(range_id, config)
        if status is None and wire.ANY_CONFIG > config > self._frames.epoch:
            # Temporary rejection while writes for the old replica set finish.
            return wire.NEW_RING
        return status

    def _send_ring(self, connection: ServerConnection, call: Frame) -> None:
        epoch = self.placement.epoch
        newer = epoch.number > wire.decode_ring_call(call.head).newer_than
        connection.reply(call, wire.OK, b"", encode_epoch(epoch) if newer else b"")

    def _push_ring(self, connection: ServerConnection, call: Frame) -> None:
        self._spawn(self._install_and_reply(connection, call))

    async def _install_and_reply(self, connection: ServerConnection, call: Frame) -> None:
        try:
            await self.install(decode_epoch(bytes(call.body), "a ring received over RPC"))
        except (Corrupt, Conflict) as error:
            log.error("a ring was rejected: %s", error.message)
            connection.reply(call, wire.BAD)
        except OSError as error:
            log.error("a ring could not be stored: %s", error)
            connection.reply(call, wire.FAILED)
        else:
            connection.reply(call, wire.OK)

    # -- Ranges that have moved away --------------------------------------------------------------

    def _drop_ranges(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        """Handle DROP_RANGES, after verifying that the device is not a replica."""
        message = maintenance_wire.decode_drop_ranges(call.head)
        epoch = self.placement.epoch
        if not message.partition < epoch.part_count:
            connection.reply(call, wire.BAD)
        elif epoch.number < message.epoch or is_member(epoch, device, message.partition):
            connection.reply(call, wire.NEW_RING)
        else:
            self._spawn(self._purge_and_reply(device, connection, call, message.partition))

    async def _purge_and_reply(
        self, device: Device, connection: ServerConnection, call: Frame, partition: int
    ) -> None:
        try:
            await purge_partition(device, partition)
        except Corrupt as error:
            device.on_index_corrupt(error)
            connection.reply(call, wire.FAILED)
        except OSError as error:
            log.error("%s cannot delete partition %d: %s", device.identity.name, partition, error)
            connection.reply(call, wire.FAILED)
        else:
            connection.reply(call, wire.OK)


def _revoke_counters(devices: Iterable[Device]) -> None:
    """Invalidate cached records, because later writes may go to other replicas."""
    for device in devices:
        device.changes.revoke()


def is_member(epoch: Epoch, device: Device, partition: int) -> bool:
    """Return True if the device is in the partition's old or new index replica set."""
    number = device.identity.device
    return any(member.id == number for members in epoch.index_sets(partition) for member in members)


def mark_failed(device: Device, error: OSError) -> None:
    """Mark a device that cannot persist its state as failed.

    It is reopened once it accepts writes again (`objectd.maintenance.device_recovery`).
    """
    log.error("%s is out of service: %s", device.identity.name, error)
    if device.log.failed is None:
        device.log.failed = OSError(errno.EIO, f"the device could not save its state: {error}")


def _is_unexpectedly_empty(device: Device, epoch: Epoch) -> bool:
    """Return True if a device has never been written but should hold data according to the ring.

    In that case, an empty directory was mistaken for the device's disk. This happens when the
    system disk is restored from a backup that predates the device and its mount point.

    Partitions that are still moving to the device are ignored. So are partitions unchanged since
    the first ring epoch, because no backup predates their devices.
    """
    if device.state.epoch or device.log.synced != (0, 0) or epoch.number == 1:
        return False
    joining = set(joined_partitions(epoch, device.identity.device, 0)) if epoch.joint else set()
    return any(
        epoch.since[partition] > 1
        and partition not in joining
        and is_member(epoch, device, partition)
        for partition in epoch.index_partitions_of(device.identity.device)
    )


def _newly_joined_partitions(device: Device, epoch: Epoch) -> list[int]:
    """Return the partitions that moved to a device since the last ring epoch that it adopted.

    The result is empty if the device has no recorded epoch, as in the earliest releases.
    """
    followed_epoch = device.state.epoch
    return (
        joined_partitions(epoch, device.identity.device, followed_epoch) if followed_epoch else []
    )


def joined_partitions(epoch: Epoch, device: int, followed_epoch: int) -> list[int]:
    """Return the partitions that the latest ring change moved to a device.

    The result is empty if that change was aborted, or if it had already begun by epoch number
    `followed_epoch`. `epoch` may be newer than the change, if the epochs in between moved nothing.
    """
    sources = epoch.sources.get(epoch.index_replicas)
    if sources is None or epoch.aborted:
        return []
    width = epoch.index_replicas
    settled = not epoch.joint  # A change settles one epoch after it began.
    table, devices = epoch.tables[width], epoch.devices
    return [
        partition
        for partition, replica in zip(sources.partitions, sources.replicas, strict=True)
        if epoch.since[partition] - settled > followed_epoch
        and devices[table[partition * width + replica]].id == device
    ]


async def _purge_partitions(device: Device, partitions: Sequence[int]) -> None:
    """Purge the sorted `partitions`, at no cost for those in which the device has no range."""
    while partitions:
        device.flush_stats()
        stored = next(scan_partitions(device.index, rows.STATS_TABLE, partitions), None)
        if stored is None:
            return
        await purge_partition(device, stored[0])
        partitions = partitions[bisect_right(partitions, stored[0]) :]


async def purge_partition(device: Device, partition: int) -> None:
    """Durably remove every register in a partition's ranges.

    Raises:
        OSError: A write failed or timed out.
    """
    device.flush_stats()
    start = rows.STATS_TABLE + partition.to_bytes(4, "big")
    end = rows.STATS_TABLE + (partition + 1).to_bytes(4, "big")
    ranges = [key[rows.PARTITIONED_BYTES :] for key, _ in device.index.scan(start, end)]
    for range_id in ranges:
        await purge_range(device, range_id)


async def purge_range(device: Device, range_id: bytes) -> None:
    """Durably remove every register of a range. The errors are those of `purge_partition`."""
    base = rows.REGISTER_TABLE + range_id
    while True:
        entries = itertools.islice(device.index.scan(base, base + b"\xff" * 24), PURGE_BATCH)
        names = [
            (rows.peek_name(value) or key[len(base) :], rows.peek_ballot(value))
            for key, value in entries
        ]
        del entries  # The scan must not stay open while the index changes.
        if not names:
            return
        await _purge_names(device, range_id, names)


async def _purge_names(device: Device, range_id: bytes, names: list[tuple[bytes, bytes]]) -> None:
    future: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def written(error: OSError | None) -> None:
        if future.done():
            return
        if error is None:
            future.set_result(None)
        else:
            future.set_exception(error)

    device.reclaim.write_forget(range_id, names, written)
    async with asyncio.timeout(WRITE_TIMEOUT_S):
        await future
