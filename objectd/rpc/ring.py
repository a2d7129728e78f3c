"""Calls about the ring: which epoch is obeyed here, and what a device forgets when ranges come or go.

A device that a partition moves to begins it with nothing: what it may still hold from an earlier time, when
it was a replica before, could be older than a deletion that everybody else has long forgotten.
"""

from __future__ import annotations

import asyncio
import errno
import logging
from collections.abc import Callable, Coroutine, MutableMapping
from collections.abc import Set as AbstractSet
from typing import Any, NamedTuple

from core.errors import Conflict, Corrupt
from core.rpc.frame import Frame
from core.rpc.link import FrameServer, ReplySink, ServerConnection
from objectd import wire
from objectd.device import Device
from objectd.index import rows
from objectd.placement import Placement
from objectd.state import followed_ring
from ring.epoch import Epoch
from ring.file import decode_epoch, encode_epoch

log = logging.getLogger("ringstack.objectd")

FORGOTTEN_AT_ONCE = 500
ANSWER_S = 20.0  # a device that takes longer for one write has failed
ADMIT_AGAIN_S = 5.0

Slot = tuple[int, bytes]


class Awaited(NamedTuple):
    """Whose write is waited for, and until when."""

    device: Device
    until_s: float


class RingCalls:
    """The ring as one objectd obeys it. `writing` are the registers whose accepts are being written."""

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
        self._settling: dict[Slot, Awaited] = {}
        self._learning = asyncio.Lock()
        self.placement = placement
        frames.epoch = placement.epoch.number
        self.whole = {wire.RING: self._give, wire.TELL_RING: self._told}
        self.operations = {wire.FORGET_RANGES: self._forget_ranges}

    # -- which epoch ---------------------------------------------------------------------------

    def admit(self, device: Device) -> None:
        """Let a device take part, once it has forgotten what it joined while it was away.

        One that has followed a newer ring than this process knows brings it along. One that should hold something and
        never did learns from the others first.
        """
        epoch = self.placement.epoch
        if _is_missed(device, epoch):
            try:
                device.begin_doubt()
            except OSError as error:
                give_up(device, error)
                return
        if self._learning.locked():
            self._spawn(self._admit(device))  # behind the ring that is being taken up
        elif device.state.epoch == epoch.number:
            self._devices[device.identity.device] = device
        elif device.state.epoch > epoch.number or _joined_by(device, epoch):
            self._spawn(self._admit(device))
        elif self._follows_at_once(device, epoch):
            self._devices[device.identity.device] = device

    @staticmethod
    def _follows_at_once(device: Device, epoch: Epoch) -> bool:
        try:
            device.follow(epoch)
        except OSError as error:
            give_up(device, error)
            return False
        return True

    async def _admit(self, device: Device) -> None:
        """What stands in the way on this machine, a full disk perhaps, may pass."""
        told = False
        while device.log.failed is None:
            try:
                if device.state.epoch > self.placement.epoch.number:
                    await self._take_ring(device)
                async with self._learning:
                    if device.state.epoch <= self.placement.epoch.number:
                        if await self._follow(device, self.placement.epoch):
                            self._devices[device.identity.device] = device
                        return
            except (OSError, Corrupt, Conflict) as error:
                if not told:
                    log.error("%s is not served yet: %s", device.identity.name, error)
                told = True
            await asyncio.sleep(ADMIT_AGAIN_S)

    async def _take_ring(self, device: Device) -> None:
        """Obey the ring that a device has followed. Raises OSError, Corrupt, Conflict."""
        ring = followed_ring(device.disk, device.identity.name)
        if ring is None or ring.number < device.state.epoch:
            raise Corrupt("NoRing", f"it has followed ring {device.state.epoch}, which is missing")
        log.warning("%s has followed ring %d", device.identity.name, ring.number)
        await self.install(ring)

    async def _follow(self, device: Device, epoch: Epoch) -> bool:
        """Have a device forget what it joins, and follow a ring; one that cannot has failed."""
        try:
            for partition in _joined_by(device, epoch):
                await forget_partition(device, partition)
            async with asyncio.timeout(ANSWER_S):
                await device.env.offload(lambda: device.follow(epoch))
        except OSError as error:  # TimeoutError is one, too
            give_up(device, error)
            return False
        return True

    async def install(self, epoch: Epoch) -> None:
        """Keep and obey a newer ring. Raises OSError, or Conflict when it is not the one we know.

        A device that cannot follow is served no more, and stands in nobody's way.

        Accepts for an older replica set that are being written may still become durable; until they have,
        no call for the newer set is answered, so that whoever reads at the new epoch reads them too. A device that does not
        end them has failed.
        """
        async with self._learning:
            old = self.placement.epoch
            if epoch.number <= old.number:
                return
            devices = list(self._devices.items())
            followed = await asyncio.gather(*(self._follow(one, epoch) for _, one in devices))
            for (number, _), good in zip(devices, followed, strict=True):
                if not good:
                    self._devices.pop(number, None)
            self.placement.install(epoch)
            self._settle()

    def _settle(self) -> None:
        """Wait for what is being written on devices that are served."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + ANSWER_S
        for slot in self._writing():
            device = self._devices.get(slot[0])
            if device is not None:
                self._settling.setdefault(slot, Awaited(device, until_s))
        if self._settling:
            loop.call_at(until_s, self._leave_behind, until_s)
        self.written(None)

    def _leave_behind(self, now_s: float) -> None:
        """Nobody waits any longer for devices that have not written what they were writing when a ring came."""
        for slot, (device, until_s) in list(self._settling.items()):
            if until_s > now_s:
                continue
            del self._settling[slot]
            if self._devices.get(slot[0]) is device:
                del self._devices[slot[0]]
                give_up(device, TimeoutError("a write does not end"))
        self.written(None)

    def written(self, slot: Slot | None) -> None:
        """An accept is on disk, or will never be."""
        if slot is not None:
            self._settling.pop(slot, None)
        if not self._settling:
            self._frames.epoch = self.placement.epoch.number

    def misplaced(self, connection: ReplySink, call: Frame, range_id: bytes, config: int) -> bool:
        """Refuse a call that was made for another replica set of its range."""
        status = self.placement.refusal(range_id, config)
        if status is None and wire.ANY_CONFIG > config > self._frames.epoch:
            status = wire.NEW_RING  # in a moment: writes for the old set are still settling
        if status is None:
            return False
        connection.reply(call, status)
        return True

    def _give(self, connection: ServerConnection, call: Frame) -> None:
        epoch = self.placement.epoch
        newer = epoch.number > wire.decode_ring_call(call.head).newer_than
        connection.reply(call, wire.OK, b"", encode_epoch(epoch) if newer else b"")

    def _told(self, connection: ServerConnection, call: Frame) -> None:
        self._spawn(self._learn(connection, call))

    async def _learn(self, connection: ServerConnection, call: Frame) -> None:
        try:
            await self.install(decode_epoch(bytes(call.body), "a ring that was told"))
        except (Corrupt, Conflict) as error:
            log.error("a ring was refused: %s", error.message)
            connection.reply(call, wire.BAD)
        except OSError as error:
            log.error("a ring could not be kept: %s", error)
            connection.reply(call, wire.FAILED)
        else:
            connection.reply(call, wire.OK)

    # -- ranges that have left -----------------------------------------------------------------

    def _forget_ranges(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        """FORGET_RANGES: the device makes sure for itself that the partition is not its own."""
        message = wire.decode_forget_ranges(call.head)
        epoch = self.placement.epoch
        if not message.partition < epoch.part_count:
            connection.reply(call, wire.BAD)
        elif epoch.number < message.epoch or is_member(epoch, device, message.partition):
            connection.reply(call, wire.NEW_RING)
        else:
            self._spawn(self._forget(device, connection, call, message.partition))

    async def _forget(
        self, device: Device, connection: ServerConnection, call: Frame, partition: int
    ) -> None:
        try:
            await forget_partition(device, partition)
        except OSError as error:
            log.error("%s cannot forget partition %d: %s", device.identity.name, partition, error)
            connection.reply(call, wire.FAILED)
        else:
            connection.reply(call, wire.OK)


def is_member(epoch: Epoch, device: Device, partition: int) -> bool:
    """The device is a replica of the partition's ranges, by the old or the new set."""
    number = device.identity.device
    return any(one.id == number for members in epoch.index_sets(partition) for one in members)


def give_up(device: Device, error: OSError) -> None:
    """Let a device that cannot write down what it has to know count as failed: it is opened again once it takes writes (`objectd.maintenance.device_recovery`)."""
    log.error("%s takes part no more: %s", device.identity.name, error)
    if device.log.failed is None:
        device.log.failed = OSError(errno.EIO, f"the device could not keep its state: {error}")


def _is_missed(device: Device, epoch: Epoch) -> bool:
    """Nothing was ever written on a device that others count on: an empty directory was taken for its disk.

    So it is when this machine's own disk was put back to a copy that knows neither the device nor where to mount it. Devices that
    were there from the first epoch on are known to every copy.
    """
    if device.state.epoch or device.log.synced != (0, 0):
        return False
    coming = set(joined(epoch, device.identity.device, 0)) if epoch.joint else set()
    return any(
        since > 1 and partition not in coming and is_member(epoch, device, partition)
        for partition, since in enumerate(epoch.since)
    )


def _joined_by(device: Device, epoch: Epoch) -> list[int]:
    """Partitions that a device has joined since the ring that it has followed; unknown for those of the first releases."""
    known = device.state.epoch
    return joined(epoch, device.identity.device, known) if known else []


def joined(epoch: Epoch, device: int, known: int) -> list[int]:
    """Partitions whose ranges move to a device by a change that began after epoch `known`.

    Epochs in which nothing moves may have come after that change.
    """
    found = epoch.sources.get(epoch.index_replicas)
    if found is None or epoch.turned_back:
        return []
    width = epoch.index_replicas
    settled = not epoch.joint  # one epoch after it began
    return [
        partition
        for partition, replica in zip(found.partitions, found.replicas, strict=True)
        if epoch.since[partition] - settled > known
        and epoch.primaries(partition, width)[replica].id == device
    ]


async def forget_partition(device: Device, partition: int) -> None:
    """Forget every register of a partition's ranges, durably. Raises OSError."""
    device.flush_stats()
    start = rows.STATS_TABLE + partition.to_bytes(4, "big")
    end = rows.STATS_TABLE + (partition + 1).to_bytes(4, "big")
    ranges = [key[rows.PARTITIONED_BYTES :] for key, _ in device.index.scan(start, end)]
    for range_id in ranges:
        base = rows.REGISTER_TABLE + range_id
        while True:
            names = []
            for key, value in device.index.scan(base, base + b"\xff" * 24):
                names.append((rows.peek_name(value) or key[len(base) :], rows.peek_ballot(value)))
                if len(names) == FORGOTTEN_AT_ONCE:
                    break
            if not names:
                break
            await _forget_names(device, range_id, names)


async def _forget_names(device: Device, range_id: bytes, names: list[tuple[bytes, bytes]]) -> None:
    future: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def written(error: OSError | None) -> None:
        if future.done():
            return
        if error is None:
            future.set_result(None)
        else:
            future.set_exception(error)

    device.reclaim.write_forget(range_id, names, written)
    async with asyncio.timeout(ANSWER_S):
        await future
