"""Tests for ring changes in a process with two devices.

Each device must follow the new ring before it is served, and a hung disk must not block the other
device.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Any

import pytest

from core.ballot import pack_ballot
from objectd import wire
from objectd.device import Device
from objectd.identity import DeviceIdentity
from objectd.index.memory import MemoryIndex
from objectd.placement import Placement
from objectd.rpc.ring import WRITE_TIMEOUT_S, joined_partitions
from objectd.rpc.server import ObjectServer
from ring.build import build
from ring.epoch import Epoch
from sim.cluster import PART_POWER, SEED, build_draft
from sim.disk import DiskState, SimDisk
from sim.env import SimEnv
from tests.support.virtual_time import World, run

STAYING, JOINING = 2, 4

OLD = build(build_draft(4), None).epoch
NEW_DRAFT = build_draft(5).without_device(3)
JOINT = build(NEW_DRAFT, OLD).joint
assert JOINT is not None


class HangingEnv(SimEnv):
    """An environment whose offloaded work blocks until `ready` is set."""

    async def offload(self, function: Callable[[], Any], *, idle: bool = False) -> Any:
        await self.ready.wait()
        return await super().offload(function, idle=idle)

    ready: asyncio.Event


class Machine:
    """One objectd process that starts with the ring from before the change."""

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
        self, number: int, disk_state: DiskState | None = None, env: SimEnv | None = None
    ) -> Device:
        disk_state = disk_state or DiskState(random.Random(3), self.world.faults, 1 << 30)
        identity = DeviceIdentity(number, f"o{number}", "sim", PART_POWER, SEED)
        return Device(env or self.world.env(), SimDisk(disk_state), MemoryIndex(), identity)

    async def accept(self, device: Device, range_id: bytes) -> None:
        """Store a chosen record that represents data from before the device joined."""
        digest = wire.digest_of(b"")
        head = wire.Accept(
            range_id, b"n", pack_ballot(0, 9, 1), wire.TOMBSTONE, 0, 0, digest, 0, 0, chosen=True
        )
        done = asyncio.get_running_loop().create_future()
        device.write_register(head, b"", done.set_result)
        await done


def range_that_moves() -> bytes:
    """Return the ID of a range that moves to the joining device."""
    for number in range(1000):
        range_id = number.to_bytes(16, "big")
        new, *old = JOINT.index_sets(JOINT.partition(range_id))
        if old and JOINING in {member.id for member in new}:
            return range_id
    raise AssertionError


def test_device_opened_during_ring_install_follows_the_new_ring() -> None:
    """The process is waiting for another disk at that moment.

    Data from before the device joined is purged exactly once.
    """

    async def scenario(world: World) -> None:
        machine, range_id = Machine(world), range_that_moves()
        server = machine.server
        server.serve(machine.open(STAYING, env=machine.env))
        device = machine.open(JOINING)
        device.adopt_ring(OLD)
        await machine.accept(device, range_id)
        installing = asyncio.create_task(server.ring.install(JOINT))
        await asyncio.sleep(1)
        server.serve(device)
        machine.env.ready.set()
        await installing
        await asyncio.sleep(1)
        assert server.devices.keys() == {STAYING, JOINING}
        assert device.state.epoch == JOINT.number
        assert device.register(range_id, b"n") is None
        await machine.accept(device, range_id)
        await server.ring.install(JOINT.settled())
        assert device.register(range_id, b"n") is not None

    run(scenario)


def test_empty_directory_in_place_of_a_disk_starts_in_doubt() -> None:
    """The system disk was restored from a copy that predates the device.

    The machine therefore has no record that the device held data.
    """

    async def scenario(world: World) -> None:
        for ring, number, has_doubt in (
            (OLD, STAYING, False),  # A new cloud.
            (
                OLD.readdressed({}),
                STAYING,
                False,
            ),  # A new cloud that was readdressed before its first start.
            (JOINT, JOINING, False),  # The device is about to receive its data.
            (JOINT, STAYING, True),
            (JOINT.settled(), JOINING, True),
        ):
            server = ObjectServer(world.env(), b"key", {}, Placement(ring, lambda _: None))
            device = Machine(world).open(number)
            server.serve(device)
            assert bool(device.state.doubt) == has_doubt
            assert server.devices.keys() == {number}

    run(scenario)


@pytest.mark.parametrize("hangs_at_once", [True, False])
def test_hung_write_does_not_block_ring_change_for_other_devices(*, hangs_at_once: bool) -> None:
    """The device hangs either before or just after it follows the ring."""

    async def scenario(world: World) -> None:
        machine = Machine(world)
        server = machine.server
        server.serve(machine.open(STAYING, env=machine.env))
        server.serve(machine.open(JOINING))
        server._writing[STAYING, b"key"] = []
        if not hangs_at_once:
            machine.env.ready.set()
        await server.ring.install(JOINT)
        await asyncio.sleep(WRITE_TIMEOUT_S + 1)
        assert server.frames.epoch == JOINT.number
        assert server.devices.keys() == {JOINING}

    run(scenario)


def test_device_is_served_once_its_ring_can_be_stored() -> None:
    """The system disk is temporarily full.

    The device must never be served under an older ring than it has followed.
    """

    async def scenario(world: World) -> None:
        machine = Machine(world)
        device = machine.open(JOINING)
        device.adopt_ring(JOINT)
        machine.full = True
        machine.server.serve(device)
        await asyncio.sleep(1)
        assert not machine.server.devices
        machine.full = False
        await asyncio.sleep(10)
        assert machine.server.devices == {JOINING: device}
        assert machine.server.frames.epoch == JOINT.number

    run(scenario)


def test_readdressing_does_not_purge_partitions() -> None:
    """Only partitions joined while offline are purged, regardless of later no-op epochs."""
    assert JOINT is not None
    readdressed = JOINT.settled().readdressed({}).readdressed({})
    assert (
        joined_partitions(readdressed, JOINING, OLD.number)
        == joined_partitions(JOINT, JOINING, OLD.number)
        != []
    )
    for followed_epoch in (JOINT.number, JOINT.number + 1):
        assert joined_partitions(readdressed, JOINING, followed_epoch) == []
    reverted = JOINT.reverted().readdressed({})
    assert not any(
        joined_partitions(reverted, device.id, OLD.number) for device in reverted.devices
    )
