"""A process with two devices hears of a new ring: each follows it before it is served by it, and neither waits for a disk that hangs."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Any

import pytest

from core.ballot import make_ballot
from objectd import wire
from objectd.device import Device, DeviceIdentity
from objectd.index.memory import MemoryIndex
from objectd.placement import Placement
from objectd.rpc.ring import ANSWER_S, joined
from objectd.rpc.server import ObjectServer
from ring.build import build
from ring.epoch import Epoch
from sim.cluster import PART_POWER, SEED, make_draft
from sim.disk import DiskState, SimDisk
from sim.env import SimEnv
from tests.support.virtual_time import World, run

STAYING, JOINING = 2, 4

OLD = build(make_draft(4), None).epoch
WANTED = make_draft(5).without_device(3)
JOINT = build(WANTED, OLD).joint
assert JOINT is not None


class HangingEnv(SimEnv):
    """Work outside of the loop begins when the disk lets it."""

    async def offload(self, function: Callable[[], Any], *, idle: bool = False) -> Any:
        await self.ready.wait()
        return await super().offload(function, idle=idle)

    ready: asyncio.Event


class Machine:
    """One objectd that knows of the ring before the change."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.full = False
        self.server = ObjectServer(world.env(), b"key", {}, Placement(OLD, self._keep))
        self.env = HangingEnv(world.loop, random.Random(1))
        self.env.ready = asyncio.Event()

    def _keep(self, epoch: Epoch) -> None:
        if self.full:
            raise OSError(28, "no space left on device")

    def open(
        self, number: int, platter: DiskState | None = None, env: SimEnv | None = None
    ) -> Device:
        platter = platter or DiskState(random.Random(3), self.world.faults, 1 << 30)
        identity = DeviceIdentity(number, f"o{number}", "sim", PART_POWER, SEED)
        return Device(env or self.world.env(), SimDisk(platter), MemoryIndex(), identity)

    async def accept(self, device: Device, range_id: bytes) -> None:
        """A record that is learned as a fact, from some earlier time."""
        digest = wire.digest_of(b"")
        head = wire.Accept(
            range_id, b"n", make_ballot(0, 9, 1), wire.GONE, 0, 0, digest, 0, 0, chosen=True
        )
        done = asyncio.get_running_loop().create_future()
        device.write_register(head, b"", done.set_result)
        await done


def range_that_moves() -> bytes:
    """To the device that joins."""
    for number in range(1000):
        range_id = number.to_bytes(16, "big")
        new, *old = JOINT.index_sets(JOINT.partition(range_id))
        if old and JOINING in {one.id for one in new}:
            return range_id
    raise AssertionError


def test_a_device_that_opens_while_a_ring_is_taken_up_follows_it_as_well() -> None:
    """The process waits for the disk of another one at that moment. What it held before it joined is forgotten, once."""

    async def work(world: World) -> None:
        machine, range_id = Machine(world), range_that_moves()
        server = machine.server
        server.serve(machine.open(STAYING, env=machine.env))
        device = machine.open(JOINING)
        device.follow(OLD)
        await machine.accept(device, range_id)
        taking_up = asyncio.create_task(server.ring.install(JOINT))
        await asyncio.sleep(1)
        server.serve(device)
        machine.env.ready.set()
        await taking_up
        await asyncio.sleep(1)
        assert server.devices.keys() == {STAYING, JOINING}
        assert device.state.epoch == JOINT.number
        assert device.register(range_id, b"n") is None
        await machine.accept(device, range_id)
        await server.ring.install(JOINT.settled())
        assert device.register(range_id, b"n") is not None

    run(work)


def test_an_empty_directory_in_the_place_of_a_disk_takes_part_in_nothing() -> None:
    """The system disk of its machine was put back to a copy from before it was added, so nobody there knows that it held data."""

    async def work(world: World) -> None:
        for ring, number, has_doubt in (
            (OLD, STAYING, False),  # a new cloud
            (
                OLD.readdressed({}),
                STAYING,
                False,
            ),  # that has got another address before its first start
            (JOINT, JOINING, False),  # it is about to learn
            (JOINT, STAYING, True),
            (JOINT.settled(), JOINING, True),
        ):
            server = ObjectServer(world.env(), b"key", {}, Placement(ring, lambda _: None))
            device = Machine(world).open(number)
            server.serve(device)
            assert bool(device.state.doubt) == has_doubt
            assert server.devices.keys() == {number}

    run(work)


@pytest.mark.parametrize("hangs_at_once", [True, False])
def test_a_write_that_never_ends_does_not_keep_other_devices_from_the_ring(
    *, hangs_at_once: bool
) -> None:
    """Its device hangs before it has followed, or just after that."""

    async def work(world: World) -> None:
        machine = Machine(world)
        server = machine.server
        server.serve(machine.open(STAYING, env=machine.env))
        server.serve(machine.open(JOINING))
        server._writing[STAYING, b"key"] = []
        if not hangs_at_once:
            machine.env.ready.set()
        await server.ring.install(JOINT)
        await asyncio.sleep(ANSWER_S + 1)
        assert server.frames.epoch == JOINT.number
        assert server.devices.keys() == {JOINING}

    run(work)


def test_a_device_whose_ring_cannot_be_kept_here_is_served_once_it_can() -> None:
    """The system disk is full for a while. It never answers under an older ring than it has followed."""

    async def work(world: World) -> None:
        machine = Machine(world)
        device = machine.open(JOINING)
        device.follow(JOINT)
        machine.full = True
        machine.server.serve(device)
        await asyncio.sleep(1)
        assert not machine.server.devices
        machine.full = False
        await asyncio.sleep(10)
        assert machine.server.devices == {JOINING: device}
        assert machine.server.frames.epoch == JOINT.number

    run(work)


def test_devices_forget_nothing_because_machines_have_new_addresses() -> None:
    """Only what a device joined while it was away is forgotten, however many epochs moved nothing since."""
    assert JOINT is not None
    moved = JOINT.settled().readdressed({}).readdressed({})
    assert joined(moved, JOINING, OLD.number) == joined(JOINT, JOINING, OLD.number) != []
    for known in (JOINT.number, JOINT.number + 1):
        assert joined(moved, JOINING, known) == []
    back = JOINT.reverted().readdressed({})
    assert not any(joined(back, one.id, OLD.number) for one in back.devices)
