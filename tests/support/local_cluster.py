"""An object cluster in one event loop, with real files and Unix sockets."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Self

from core.env import Buffer
from core.real import RealDisk, RealEnv, RealFile
from objectd.device import Device
from objectd.identity import DeviceIdentity
from objectd.index.lmdb import LmdbIndex
from objectd.placement import Placement
from objectd.rpc.server import ObjectServer
from ring import build
from ring.device import Device as RingDevice
from ring.draft import Draft
from ring.epoch import Epoch
from ring.policy import Policy
from ring.settings import Settings
from store.cluster import Cluster
from store.cluster_store import ClusterStore

KEY = b"k" * 32
POLICIES = (
    Policy(0, "replicated-3", "replicated", replicas=3, is_default=True),
    Policy(1, "erasure-2-1", "erasure", data=2, parity=1, codec="isa_l_rs_cauchy"),
    Policy(2, "zfec-2-1", "erasure", data=2, parity=1, codec="zfec"),
)


def ring_of(
    addresses: list[str], policies: tuple[Policy, ...] = POLICIES, part_power: int = 6
) -> Epoch:
    devices = tuple(
        RingDevice(number, f"d{number}", 1, 1, f"n{number}", address, f"/d{number}", 1.0)
        for number, address in enumerate(addresses)
    )
    return build.build(Draft(Settings(part_power, 7), policies, devices), None).epoch


class UnsyncedFile(RealFile):
    """A file whose appends take one iteration of the event loop, however busy the disk is."""

    async def append_synced(self, buffers: Sequence[Buffer], cached: Collection[int] = ()) -> None:
        await asyncio.sleep(0)
        data = b"".join(buffers)
        assert os.pwrite(self._fd, data, self._size) == len(data)
        self._size += len(data)

    def append_now(self, buffers: Sequence[Buffer]) -> bool:
        return False


class UnsyncedDisk(RealDisk):
    """A disk without syncs. A slow sync would send a piece to a handoff, which tests would see."""

    def open_append(self, path: str) -> RealFile:
        return UnsyncedFile(self.root / path, self._writer, self._reader, self._ballast)


async def wait_for_replies(cluster: Cluster) -> None:
    """Wait until no call is in flight. A write returns before its last replica has replied."""
    async with asyncio.timeout(60):
        while any(link._pending for pair in cluster._links.values() for link in pair):
            await asyncio.sleep(0.001)


class LocalCluster:
    """A cluster with one server per device, each stopped and started by number."""

    def __init__(
        self,
        root: Path,
        count: int = 4,
        policies: tuple[Policy, ...] = POLICIES,
        env: RealEnv | None = None,
        *,
        part_power: int = 6,
    ) -> None:
        self.root = root
        self.env = env or RealEnv()
        self.addresses = [f"unix:{root}/o{number}.sock" for number in range(count)]
        self.epoch = ring_of(self.addresses, policies, part_power)
        self.servers: dict[int, ObjectServer] = {}
        self.cluster = Cluster(self.env, self.epoch, KEY)
        self.store = ClusterStore(self.cluster)

    async def __aenter__(self) -> Self:
        for number in range(len(self.addresses)):
            await self.start(number)
        self.cluster.start()
        assert await self.cluster.wait_up(5)
        return self

    async def start(self, number: int) -> None:
        path = self.root / f"d{number}"
        path.mkdir(exist_ok=True)
        identity = DeviceIdentity(number, f"d{number}", "test", self.epoch.settings.part_power, 7)
        device = Device(self.env, UnsyncedDisk(path), LmdbIndex(path / "index"), identity)
        placement = Placement(self.epoch, lambda _: None)
        server = ObjectServer(self.env, KEY, {number: device}, placement)
        await server.frames.listen(self.addresses[number])
        self.servers[number] = server

    async def stop(self, number: int) -> None:
        await self.servers.pop(number).close(clean=True)

    async def __aexit__(self, *exc: object) -> None:
        self.cluster.close()
        for number in list(self.servers):
            await self.stop(number)
