"""A simulated storage node in virtual time, with helpers to call it."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from core.ballot import pack_ballot
from core.checksum import block_sums
from core.rpc.frame import Frame
from core.rpc.link import Link
from objectd import wire
from objectd.device import Device
from objectd.identity import DeviceIdentity
from objectd.index.interface import Index
from objectd.index.memory import MemoryIndex
from objectd.placement import Placement
from objectd.rpc.server import ObjectServer
from ring.build import build
from ring.epoch import Epoch
from sim.disk import DiskState, SimDisk
from tests.model import rings
from tests.support.virtual_time import World, run

KEY = b"key of the installation"
ADDRESS = "tcp:o0:7000"
IDENTITY = DeviceIdentity(0, "d0", "test", 2, 9)
RANGE = b"r" * 16
CAPACITY = 1 << 30
DRAFT = rings.draft(rings.devices(1, 4, 1), part_power=2, seed=9)


def epoch_since_zero() -> Epoch:
    """Return a ring whose ranges have config 0, matching the ballots used here."""
    built = build(DRAFT, None).epoch
    return Epoch(
        1,
        built.settings,
        devices=built.devices,
        policies=built.policies,
        tables=built.tables,
        since=memoryview(bytes(4 * built.part_count)).cast("I"),
    )


def ballot(clock: int, stage: int = 0) -> bytes:
    return pack_ballot(stage, clock, 1)


def body_parts(version: int, *, meta_bytes: int = 20, inline_bytes: int = 10) -> tuple[bytes, ...]:
    rng = random.Random(version)
    return (
        msgspec.msgpack.encode("summary"),
        rng.randbytes(meta_bytes),
        rng.randbytes(inline_bytes),
    )


class Node:
    """A server with one device. `restart` keeps the disk and, without power loss, the index."""

    def __init__(self, world: World, index: Index | None = None) -> None:
        self.world = world
        self.disk_state = DiskState(random.Random(3), world.faults, CAPACITY)
        self.index: Any = MemoryIndex() if index is None else index
        self.saved_epoch = epoch_since_zero()

    async def start(self) -> Node:
        self.disk = SimDisk(self.disk_state)
        self.device = Device(self.world.env(), self.disk, self.index, IDENTITY)
        placement = Placement(self.saved_epoch, self._keep)
        self.server = ObjectServer(self.world.env(), KEY, {0: self.device}, placement)
        await self.server.frames.listen(ADDRESS)
        self.link = Link(self.world.env(), ADDRESS, KEY)
        assert await self.link.wait_up(5)
        return self

    def _keep(self, epoch: Epoch) -> None:
        self.saved_epoch = epoch

    async def restart(self, *, power_loss: bool = False) -> None:
        self.disk.dead = True
        self.server.frames.close()
        self.link.close()
        if power_loss:
            self.disk_state.crash()
            self.index = MemoryIndex()
        else:
            self.index = self.index.crash()
        await self.start()

    async def call(self, operation: int, message: Any, body: bytes = b"") -> Frame:
        return await self.link.request(operation, 0, wire.encode(message), body)

    async def prepare(self, name: bytes, at: bytes, want: int = wire.WANT_ALL) -> Frame:
        return await self.call(wire.PREPARE, wire.Prepare(RANGE, name, at, want))

    async def accept(
        self, name: bytes, at: bytes, parts: tuple[bytes, ...], *, flags: int = wire.LIVE
    ) -> Frame:
        return await self.call(wire.ACCEPT, *self.accept_call(name, at, parts, flags=flags))

    @staticmethod
    def accept_call(
        name: bytes, at: bytes, parts: tuple[bytes, ...], *, flags: int = wire.LIVE
    ) -> tuple[wire.Accept, bytes]:
        body = b"".join(parts)
        size = sum(map(len, parts))
        digest = wire.digest_of(body)
        head = wire.Accept(RANGE, name, at, flags, size, 0, digest, len(parts[0]), len(parts[1]))
        return head, body

    async def read(self, name: bytes, want: int = wire.WANT_ALL, stage: int = 0) -> Frame:
        return await self.call(wire.READ, wire.Read(RANGE, name, stage, want, wire.ANY_CONFIG))

    async def names(self, stage: int = 0) -> list[str]:
        call = wire.ListCall(RANGE, stage, wire.ANY_CONFIG, b"", b"", b"", b"", 1000, reverse=False)
        frame = await self.call(wire.LIST, call)
        assert frame.status == wire.OK
        return [row.name for row in wire.page_decoder(object).decode(frame.body).rows]

    async def put_blob(self, blob: bytes, data: bytes, fragment: int = 0) -> int:
        head = wire.PutBlob(blob, fragment, RANGE, len(data), block_sums(data))
        return (await self.call(wire.PUT_BLOB, head, data)).status

    async def get_blob(self, blob: bytes, start: int = 0, length: int = 1 << 30) -> Frame:
        return await self.call(wire.GET_BLOB, wire.GetBlob(blob, 0, start, length))

    def flip(self, needle: bytes) -> None:
        """Flip one bit of `needle` on the simulated disk."""
        for data in self.disk_state.files.values():
            at = data.find(needle)
            if at >= 0:
                data[at + len(needle) // 2] ^= 1
                return
        raise AssertionError("those bytes are not on the disk")


def on_node(scenario: Callable[[Node], Awaitable[Any]], index: Index | None = None) -> Any:
    async def main(world: World) -> Any:
        return await scenario(await Node(world, index).start())

    return run(main)
