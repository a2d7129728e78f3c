"""What goes between the consoles of a host's machines and the API process that shows them to browsers.

A console is a stream, and what daemons ask each other are questions: so whoever opens one gets a name for it, under which it is read and
written. One of which nobody has asked for a minute is closed.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from typing import NamedTuple

from core.env import Env
from core.errors import NotFound

READ_BYTES = 256 * 1024
WAIT_S = 15.0  # for something to read
IDLE_S = 60.0
NAME_BYTES = 16


class _Line(NamedTuple):
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    closing: asyncio.TimerHandle


class ConsoleLines:
    """The consoles that are open, by names that only those know who opened them."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._lines: dict[str, _Line] = {}

    async def open(self, connection: socket.socket) -> str:
        """Keep one; its name."""
        name = self._env.random_bytes(NAME_BYTES).hex()
        self._keep(name, *await asyncio.open_connection(sock=connection))
        return name

    def _keep(self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        closing = asyncio.get_running_loop().call_later(IDLE_S, self.close, name)
        self._lines[name] = _Line(reader, writer, closing)

    def _line(self, name: str) -> _Line:
        """One that is open, for another minute. Raises NotFound."""
        line = self._lines.get(name)
        if line is None:
            raise NotFound("NoLine", "the console is not open any more")
        line.closing.cancel()
        self._keep(name, line.reader, line.writer)
        return line

    async def read(self, name: str) -> bytes:
        """What the machine says, as soon as it says something; nothing when it did not for a while. Raises NotFound at its end."""
        line = self._line(name)
        try:
            async with asyncio.timeout(WAIT_S):
                data = await line.reader.read(READ_BYTES)
        except TimeoutError:
            return b""
        except OSError:
            data = b""
        if not data:
            self.close(name)
            raise NotFound("NoLine", "the machine has closed its console")
        return data

    async def write(self, name: str, data: bytes) -> None:
        """Tell the machine. Raises NotFound."""
        line = self._line(name)
        with contextlib.suppress(OSError):  # whoever reads hears of it
            line.writer.write(data)
            await line.writer.drain()

    def close(self, name: str) -> None:
        """Let go of one. May be repeated."""
        line = self._lines.pop(name, None)
        if line is not None:
            line.closing.cancel()
            line.writer.close()
