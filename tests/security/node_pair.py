"""Two nodes and the authenticated link between them."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator
from pathlib import Path

from core.installation import Installation
from core.real import RealEnv
from core.rpc.frame import Frame
from core.rpc.link import FrameServer, Link, ServerConnection
from core.rpc.mtls import Trust
from ringstack.noded.server import NodeServer
from tests.unit.ringstack.noded.cluster import add_node, create_primary

CLUSTER_KEY = b"k" * 32


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


class Pair:
    """A primary node and a joined node.

    `serve` runs an echo server with the primary node's identity.
    """

    def __init__(self, root: Path) -> None:
        self.root = root
        self.port = free_port()
        self.alpha = create_primary(root / "alpha", f"127.0.0.1:{self.port}")
        self.beta = add_node(self.alpha, root / "beta", "beta", f"127.0.0.1:{free_port()}")
        self.address = f"tls:127.0.0.1:{self.port}"

    @contextlib.asynccontextmanager
    async def serve(self) -> AsyncIterator[FrameServer]:
        def echo(connection: ServerConnection, call: Frame) -> None:
            connection.reply(call, 0, call.head, call.body)

        server = FrameServer(RealEnv(), CLUSTER_KEY, echo, trust=Trust(self.alpha.identity))
        await server.listen(self.address)
        try:
            yield server
        finally:
            server.close()
            await asyncio.sleep(0)

    @contextlib.asynccontextmanager
    async def link(
        self, installation: Installation, key: bytes = CLUSTER_KEY
    ) -> AsyncIterator[Link]:
        link = Link(RealEnv(), self.address, key, trust=Trust(installation.identity))
        try:
            yield link
        finally:
            link.close()
            await asyncio.sleep(0.01)


@contextlib.asynccontextmanager
async def running_noded(installation: Installation) -> AsyncIterator[NodeServer]:
    server = NodeServer(RealEnv(), installation, Trust(installation.identity), lambda: None)
    await server.listen()
    try:
        yield server
    finally:
        server.frames.close()
        await asyncio.sleep(0.01)
