"""An in-memory connection that delivers bytes to a server's protocol in chosen pieces."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Any

STEP_S = 0.001
PATIENCE_S = 60.0  # Virtual time in which the server must resume reading, or close after the EOF.


class MemoryTransport(asyncio.Transport):
    """The server's end of a connection. `output` holds the bytes that the server has sent."""

    def __init__(self, protocol: asyncio.BaseProtocol) -> None:
        super().__init__({"peername": ("192.0.2.1", 1), "sockname": ("192.0.2.2", 2)})
        self.output = bytearray()
        self._protocol: Any = protocol
        self._closed, self._reading = asyncio.Event(), asyncio.Event()
        self._reading.set()
        protocol.connection_made(self)

    async def deliver(self, pieces: Iterable[bytes]) -> None:
        """Pass each piece to the protocol, and let the server run between the pieces."""
        for piece in pieces:
            rest = piece
            while rest:
                if not self._reading.is_set():
                    await asyncio.wait_for(self._reading.wait(), PATIENCE_S)
                if self.is_closing():
                    return
                rest = rest[self._receive(rest) :]
            await asyncio.sleep(STEP_S)

    def _receive(self, data: bytes) -> int:
        if not hasattr(self._protocol, "get_buffer"):
            self._protocol.data_received(data)
            return len(data)
        buffer = self._protocol.get_buffer(-1)
        size = min(len(buffer), len(data))
        assert size, "the protocol offers an empty buffer"
        buffer[:size] = data[:size]
        self._protocol.buffer_updated(size)
        return size

    async def finish(self) -> None:
        """Send the EOF, and raise TimeoutError unless the server then closes the connection."""
        if not self.is_closing() and not self._protocol.eof_received():
            self.close()
        await asyncio.wait_for(self._closed.wait(), PATIENCE_S)
        await asyncio.sleep(STEP_S)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self.is_closing():
            self.output += data

    def close(self) -> None:
        if not self.is_closing():
            self._closed.set()
            self._reading.set()
            asyncio.get_running_loop().call_soon(self._protocol.connection_lost, None)

    abort = close

    def is_closing(self) -> bool:
        return self._closed.is_set()

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    def pause_reading(self) -> None:
        if not self.is_closing():
            self._reading.clear()

    def resume_reading(self) -> None:
        self._reading.set()

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        """Do nothing, because the client keeps sending."""

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Do nothing, because the client reads without delay."""
