"""Tests for devices whose ring differs from their process's, including retries."""

from __future__ import annotations

import asyncio
import dataclasses
import errno
from collections.abc import Callable

from objectd import wire
from objectd.state import RING, STATE, read_state
from ring.build import build
from ring.epoch import Epoch
from sim.disk import SimDisk
from tests.support.virtual_time import World, run
from tests.unit.objectd.node import DRAFT, Node

FIRST = build(dataclasses.replace(DRAFT, devices=DRAFT.devices[1:]), None).epoch
JOINT = build(DRAFT, FIRST).joint
assert JOINT is not None


def test_device_is_admitted_once_its_ring_can_be_stored() -> None:
    """The system disk is briefly full, so storing the ring is retried."""

    async def main(world: World) -> None:
        node = await Node(world).start()
        node.device.adopt_ring(JOINT)
        node.saved_epoch = FIRST
        persist, node._keep = node._keep, raise_disk_full
        await node.restart()
        assert (await node.read(b"n")).status == wire.FAILED
        node.server.ring.placement._persist = persist
        await asyncio.sleep(10)
        assert node.saved_epoch.number == JOINT.number
        assert node.server.devices == {0: node.device}

    run(main)


def raise_disk_full(epoch: Epoch) -> None:
    raise OSError(errno.ENOSPC, f"no space left for ring {epoch.number}")


def test_damaged_obsolete_ring_does_not_block_a_device() -> None:
    """The process has a newer ring, in which the device joins some partitions."""

    async def main(world: World) -> None:
        node = await Node(world).start()
        node.device.adopt_ring(FIRST)
        node.disk_state.files[RING][40] ^= 1
        node.saved_epoch = JOINT
        await node.restart()
        await asyncio.sleep(1)
        assert node.device.log.failed is None
        assert node.device.state.epoch == JOINT.number
        assert node.server.devices == {0: node.device}

    run(main)


def test_device_with_lost_newer_ring_waits_for_its_process() -> None:
    """Otherwise it would vote under a ring that it has already moved past."""

    async def main(world: World) -> None:
        node = await Node(world).start()
        node.device.adopt_ring(JOINT)
        node.disk.remove(RING)
        node.saved_epoch = FIRST
        await node.restart()
        await asyncio.sleep(20)
        assert node.server.devices == {}
        await node.server.ring.install(JOINT)
        await asyncio.sleep(10)
        assert node.server.devices == {0: node.device}

    run(main)


class BusyDisk(SimDisk):
    """A disk that runs a callback while the device state is being written."""

    meanwhile: list[Callable[[], None]]

    def write_file(self, path: str, data: bytes) -> None:
        super().write_file(path, data)
        if path == STATE and self.meanwhile:
            self.meanwhile.pop()()


def test_concurrent_doubt_and_ring_updates_are_both_saved() -> None:
    """Losing the doubt would let the device vote without its lost state.

    Losing the ring would purge joined partitions twice.
    """

    async def main(world: World) -> None:
        node = await Node(world).start()
        device = node.device
        device.disk = disk = BusyDisk(node.disk_state)
        disk.meanwhile = [device.begin_doubt]
        device.adopt_ring(JOINT)
        assert device.state.doubt
        assert device.state.epoch == JOINT.number
        assert read_state(disk) == device.state
        disk.meanwhile = [lambda: device.adopt_ring(JOINT.settled())]
        await device.end_doubt()
        assert (device.state.doubt, device.state.epoch) == (0, JOINT.number + 1)
        assert read_state(disk) == device.state

    run(main)
