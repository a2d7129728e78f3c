"""A node that exports volumes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

from blockd.agent.export_manager import ExportManager
from blockd.nbd.server import NbdServer
from tests.unit.blockd.nbd_client import NbdClient
from volume.memory import MemoryVolumes

MIB = 1 << 20


class Node:
    """Export host whose volumes outlive it, like volumes on the ring."""

    def __init__(self, root: Path, volumes: MemoryVolumes) -> None:
        self.root = root
        self.volumes = volumes
        self.server = NbdServer(root / "nbd")
        self.host = ExportManager(
            lambda: volumes, self.server, root / "exports.json", node="n1", key=b"key"
        )

    async def client(self, name: str) -> NbdClient:
        client = await NbdClient.connect(self.server.socket(name))
        await client.go(name)
        return client


def on_node(root: Path, work: Callable[[Node], Awaitable[None]]) -> None:
    async def body() -> None:
        volumes = MemoryVolumes(lambda: 0)
        for name in ("v", "w"):
            await volumes.create(name, MIB)
        node = Node(root, volumes)
        async with asyncio.timeout(30):
            await work(node)
            await node.host.stop()

    asyncio.run(body())
