"""Devices that come with another ring than their process has: what goes wrong with that is tried again."""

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


def test_a_ring_that_cannot_be_kept_does_not_shut_its_device_out_for_good() -> None:
    """The machine's own disk is full for a moment: it is tried again."""

    async def main(world: World) -> None:
        node = await Node(world).start()
        node.device.follow(JOINT)
        node.kept = FIRST
        keep, node._keep = node._keep, full
        await node.restart()
        assert (await node.read(b"n")).status == wire.FAILED
        node.server.ring.placement._keep = keep
        await asyncio.sleep(10)
        assert node.kept.number == JOINT.number
        assert node.server.devices == {0: node.device}

    run(main)


def full(epoch: Epoch) -> None:
    raise OSError(errno.ENOSPC, f"no space left for ring {epoch.number}")


def test_a_damaged_ring_that_nobody_needs_keeps_no_device_away() -> None:
    """The process has a newer one, in which the device joins some partitions."""

    async def main(world: World) -> None:
        node = await Node(world).start()
        node.device.follow(FIRST)
        node.platter.files[RING][40] ^= 1
        node.kept = JOINT
        await node.restart()
        await asyncio.sleep(1)
        assert node.device.log.failed is None
        assert node.device.state.epoch == JOINT.number
        assert node.server.devices == {0: node.device}

    run(main)


def test_a_device_whose_newer_ring_is_lost_waits_until_its_process_knows_it() -> None:
    """It would take part in decisions by a ring that it has left behind."""

    async def main(world: World) -> None:
        node = await Node(world).start()
        node.device.follow(JOINT)
        node.disk.remove(RING)
        node.kept = FIRST
        await node.restart()
        await asyncio.sleep(20)
        assert node.server.devices == {}
        await node.server.ring.install(JOINT)
        await asyncio.sleep(10)
        assert node.server.devices == {0: node.device}

    run(main)


class BusyDisk(SimDisk):
    """Something else happens while the device's state is being written by a thread."""

    meanwhile: list[Callable[[], None]]

    def write_file(self, path: str, data: bytes) -> None:
        super().write_file(path, data)
        if path == STATE and self.meanwhile:
            self.meanwhile.pop()()


def test_a_device_that_begins_to_doubt_while_it_follows_a_ring_does_both() -> None:
    """Else it would take part in decisions without what it has forgotten, or forget what it joins a second time."""

    async def main(world: World) -> None:
        node = await Node(world).start()
        device = node.device
        device.disk = disk = BusyDisk(node.platter)
        disk.meanwhile = [device.begin_doubt]
        device.follow(JOINT)
        assert device.state.doubt
        assert device.state.epoch == JOINT.number
        assert read_state(disk) == device.state
        disk.meanwhile = [lambda: device.follow(JOINT.settled())]
        await device.end_doubt()
        assert (device.state.doubt, device.state.epoch) == (0, JOINT.number + 1)
        assert read_state(disk) == device.state

    run(main)
