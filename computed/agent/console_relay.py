"""Relay of guest consoles to the API process that serves them to browsers.

A console is a stream, but daemons communicate by request and response. Opening a console therefore
returns a name that later read and write requests use.

A console that is unused for a minute is closed.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from typing import NamedTuple

from core.env import Env
from core.errors import NotFound

READ_BYTES = 256 * 1024
READ_WAIT_S = 15.0  # Maximum time that a read waits for data.
IDLE_TIMEOUT_S = 60.0
NAME_BYTES = 16


class _Connection(NamedTuple):
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    idle_timer: asyncio.TimerHandle


class ConsoleConnections:
    """The open consoles, keyed by random names known only to their clients."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._connections: dict[str, _Connection] = {}

    async def open(self, connection: socket.socket) -> str:
        """Register a console connection and return its name."""
        name = self._env.random_bytes(NAME_BYTES).hex()
        self._register(name, *await asyncio.open_connection(sock=connection))
        return name

    def _register(
        self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        idle_timer = asyncio.get_running_loop().call_later(IDLE_TIMEOUT_S, self.close, name)
        self._connections[name] = _Connection(reader, writer, idle_timer)

    def _get_connection(self, name: str) -> _Connection:
        """Return an open console and restart its idle timer, or raise NotFound."""
        console = self._connections.get(name)
        if console is None:
            raise NotFound("NoLine", "the console is no longer open")
        console.idle_timer.cancel()
        self._register(name, console.reader, console.writer)
        return console

    async def read(self, name: str) -> bytes:
        """Return console output once available, or empty bytes after `READ_WAIT_S` seconds.

        Raises:
            NotFound: The console is closed.
        """
        console = self._get_connection(name)
        try:
            async with asyncio.timeout(READ_WAIT_S):
                data = await console.reader.read(READ_BYTES)
        except TimeoutError:
            return b""
        except OSError:
            data = b""
        if not data:
            self.close(name)
            raise NotFound("NoLine", "the guest closed its console")
        return data

    async def write(self, name: str, data: bytes) -> None:
        """Send input to a console, or raise NotFound if it is closed."""
        console = self._get_connection(name)
        with contextlib.suppress(OSError):  # The next read reports the closed connection.
            console.writer.write(data)
            await console.writer.drain()

    def close(self, name: str) -> None:
        """Close a console. This is idempotent."""
        console = self._connections.pop(name, None)
        if console is not None:
            console.idle_timer.cancel()
            console.writer.close()
