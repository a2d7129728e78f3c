"""Relay that exposes another node's export on a local Unix socket.

A volume has one writer on one node, and guests can reach only their host's sockets. The relay
therefore forwards a guest's traffic to that node. The connection is authenticated with the export's
key and gives access to that export only.

Each client connection has one upstream connection. If either closes, so does the other, and the
client reconnects.
"""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

from blockd.nbd import sockets, wire
from blockd.nbd.negotiation import Negotiation
from blockd.nbd.psk import PskClient
from core.errors import Corrupt

log = logging.getLogger("ringstack.block")

HANDSHAKE_TIMEOUT_S = 15.0
BUFFER_BYTES = 256 << 10


class Relay:
    """A relay for one export of another node.

    `host` and `port` are its TLS address, `secret` is its key, and `socket` is the local path.
    """

    def __init__(self, name: str, host: str, port: int, *, secret: bytes, socket: Path) -> None:
        self._name = name
        self._path = socket
        self._address = (host.strip("[]"), port)
        self._client = PskClient(name, secret)
        self._server: asyncio.Server | None = None
        self._connections: set[asyncio.Task[None]] = set()

    @property
    def has_clients(self) -> bool:
        """True if a client is connected."""
        return bool(self._connections)

    async def listen(self) -> None:
        """Accept clients on the socket."""
        with sockets.binding(self._path) as short:
            self._server = await asyncio.start_unix_server(
                self._relay_connection, short, limit=BUFFER_BYTES
            )

    async def close(self) -> None:
        """Stop listening and disconnect all clients."""
        if self._server is not None:
            self._server.close()
            sockets.unbind(self._path)
        for task in self._connections:
            task.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)

    async def _relay_connection(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Relay one client connection until either side closes."""
        task = asyncio.current_task()
        assert task is not None
        self._connections.add(task)
        upstream_writer = None
        try:
            async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
                writer.write(Negotiation.greeting())
                flags = await reader.readexactly(4)
                upstream_reader, upstream_writer = await asyncio.open_connection(
                    *self._address, limit=BUFFER_BYTES
                )
                await self._start_tls(upstream_reader, upstream_writer, flags)
            copies = (_copy_stream(reader, upstream_writer), _copy_stream(upstream_reader, writer))
            copy_tasks = [asyncio.ensure_future(copy) for copy in copies]
            try:
                await asyncio.wait(copy_tasks, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for copy in copy_tasks:
                    copy.cancel()
                await asyncio.gather(*copy_tasks, return_exceptions=True)
        except (OSError, TimeoutError, asyncio.IncompleteReadError, Corrupt) as error:
            log.info("cannot reach %s at %s port %d: %s", self._name, *self._address, error)
        finally:
            self._connections.discard(task)
            for stream in (writer, upstream_writer):
                if stream is not None:
                    stream.close()

    async def _start_tls(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, flags: bytes
    ) -> None:
        """Run the NBD handshake with the remote node up to STARTTLS, and switch to TLS.

        `flags` are the handshake flags of the local client. That client negotiates the remaining
        options through the relay.
        """
        greeting = await reader.readexactly(len(Negotiation.greeting()))
        if not greeting.startswith(wire.MAGIC + wire.OPTION_MAGIC):
            raise Corrupt("NoNbd", "the peer is not an NBD server")
        writer.write(flags + wire.OPTION.pack(wire.OPTION_MAGIC, wire.Option.STARTTLS, 0))
        reply = wire.OPTION_REPLY.unpack(await reader.readexactly(wire.OPTION_REPLY.size))
        if reply != (wire.OPTION_REPLY_MAGIC, wire.Option.STARTTLS, wire.Reply.ACK, 0):
            raise Corrupt("NoTls", "the server does not support TLS")
        await writer.start_tls(self._client.context)


async def _copy_stream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy data from `reader` to `writer` until end of file."""
    while data := await reader.read(BUFFER_BYTES):
        writer.write(data)
        await writer.drain()
