"""Mutual TLS connections from the source of a live migration to its target.

The target listens only while it expects a guest. A connection starts with the line `CHANNEL
MIGRATION_ID`, and must present the node certificate of that migration's source. The target confirms
with one byte.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from pathlib import Path
from typing import NamedTuple

from computed.contract import Migration
from core.errors import RingstackError, Unavailable
from core.rpc.link import remove_socket, short_path, split_host
from core.rpc.mtls import Trust, peer_name

log = logging.getLogger("ringstack.compute")

HANDSHAKE_TIMEOUT_S = 10.0
BUFFER_BYTES = 256 << 10
LINE_BYTES_MAX = 128
ACCEPTED = b"+"
STREAM_ERRORS = (OSError, asyncio.IncompleteReadError, RingstackError)


class Stream(NamedTuple):
    """The two directions of a connection."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter


ChannelHandler = Callable[[str, Stream], Awaitable[None]]


class _Connections:
    """The connections of one migration, which end together."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()

    def start(self, stream: Stream, work: Coroutine[None, None, None]) -> None:
        async def run() -> None:
            try:
                await work
            except STREAM_ERRORS as error:
                log.warning("a connection of a live migration failed: %r", error)

        def on_done(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            work.close()
            _end(stream, is_interrupted=task.cancelled())

        task = asyncio.create_task(run())
        self._tasks.add(task)
        task.add_done_callback(on_done)

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


def _end(stream: Stream, *, is_interrupted: bool) -> None:
    """Close a connection. Buffered data is still delivered, unless the work was interrupted."""
    if is_interrupted:
        stream.writer.transport.abort()
    else:
        stream.writer.close()


@contextlib.asynccontextmanager
async def closing(stream: Stream) -> AsyncIterator[Stream]:
    """Close a connection at the end of the context."""
    is_interrupted = True
    try:
        yield stream
        is_interrupted = False
    finally:
        _end(stream, is_interrupted=is_interrupted)


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy bytes until the end of the stream."""
    while data := await reader.read(BUFFER_BYTES):
        if writer.is_closing():
            return
        writer.write(data)
        await writer.drain()


async def splice(
    near: Stream,
    far: Stream,
    forward: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]] = copy,
) -> None:
    """Relay both directions until one ends. `forward` relays from `near` to `far`."""
    directions = (forward(near.reader, far.writer), copy(far.reader, near.writer))
    tasks = [asyncio.ensure_future(direction) for direction in directions]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        done.pop().result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def connect_unix(path: Path) -> Stream:
    """Connect to a local socket, or raise OSError."""
    with short_path(str(path)) as short:
        return Stream(*await asyncio.open_unix_connection(short, limit=BUFFER_BYTES))


class Tunnel:
    """A node's end of the connections for live migrations. It listens at `listen`, HOST:PORT."""

    def __init__(self, trust: Trust, listen: str) -> None:
        self._trust = trust
        self._listen = listen
        self._server: asyncio.Server | None = None
        self._lock = asyncio.Lock()
        # By migration ID.
        self._expected: dict[str, tuple[Migration, ChannelHandler, _Connections]] = {}

    @contextlib.asynccontextmanager
    async def accept(self, migration: Migration, handler: ChannelHandler) -> AsyncIterator[None]:
        """Pass the source's connections to `handler` for the duration of the context.

        Raises:
            Unavailable: The port is in use.
        """
        connections = _Connections()
        self._expected[migration.id] = migration, handler, connections
        try:
            await self._start_listening()
            yield
        finally:
            del self._expected[migration.id]
            if not self._expected and self._server is not None:
                self._server.close()
                self._server = None
            await connections.close()

    async def _start_listening(self) -> None:
        async with self._lock:
            try:
                self._server = self._server or await asyncio.start_server(
                    self._admit,
                    *split_host(self._listen),
                    limit=BUFFER_BYTES,
                    ssl=self._trust.server_context(),
                    ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S,
                )
            except OSError as error:
                text = f"cannot listen for live migrations at {self._listen}: {error.strerror}"
                raise Unavailable("NoPort", text) from None

    def _is_peer(self, stream: Stream, host: str) -> bool:
        name = peer_name(stream.writer.get_extra_info("ssl_object"))
        return name == host and self._trust.admits(name)

    async def _admit(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        stream, line = Stream(reader, writer), b""
        with contextlib.suppress(OSError, ValueError):
            async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
                line = await reader.readline()
        channel, _, migration_id = line[:LINE_BYTES_MAX].decode("latin-1").strip().partition(" ")
        if (expected := self._expected.get(migration_id)) and self._is_peer(
            stream, expected[0].source
        ):
            _, handler, connections = expected

            async def serve() -> None:
                writer.write(ACCEPTED)
                await handler(channel, stream)

            connections.start(stream, serve())
        else:
            log.warning("rejected a connection that belongs to no expected live migration")
            writer.transport.abort()

    async def connect(self, migration: Migration, channel: str) -> Stream:
        """Open a channel to a migration's target, or raise Unavailable."""
        stream = None
        try:
            async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
                context, (host, port) = self._trust.client_context(), split_host(migration.address)
                stream = Stream(
                    *await asyncio.open_connection(host, port, ssl=context, limit=BUFFER_BYTES)
                )
                if not self._is_peer(stream, migration.target):
                    raise ConnectionRefusedError("its certificate is not that node's")
                stream.writer.write(f"{channel} {migration.id}\n".encode())
                if await stream.reader.read(1) != ACCEPTED:
                    raise ConnectionRefusedError("it does not expect this migration")
        except BaseException as error:
            if stream is not None:
                _end(stream, is_interrupted=True)
            if not isinstance(error, OSError):
                raise
            text = f"cannot reach host {migration.target} at {migration.address}"
            raise Unavailable("NoTarget", f"{text}: {str(error) or 'timed out'}") from None
        return stream

    @contextlib.asynccontextmanager
    async def expose(self, migration: Migration, channel: str, path: Path) -> AsyncIterator[None]:
        """Relay a local socket to a channel of the target for the duration of the context."""
        connections = _Connections()

        async def relay(near: Stream) -> None:
            async with closing(await self.connect(migration, channel)) as far:
                await splice(near, far)

        def on_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            near = Stream(reader, writer)
            connections.start(near, relay(near))

        remove_socket(path)
        with short_path(str(path)) as short:
            server = await asyncio.start_unix_server(on_connection, short, limit=BUFFER_BYTES)
        try:
            yield
        finally:
            server.close()
            remove_socket(path)
            await connections.close()
