"""A webhook receiver in the test's loop that replies with scripted statuses."""

from __future__ import annotations

import asyncio
import json
from typing import Any


class Webhook:
    """A receiver that records paths and bodies in `received`.

    It replies with the next of `statuses`, or 200 when none is left.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.received: list[tuple[str, Any]] = []
        self.statuses: list[int] = []
        self._loop = loop
        self._server = loop.run_until_complete(asyncio.start_server(self._answer, "127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        lines = dict(line.lower().split(": ", 1) for line in head.splitlines()[1:-1])
        assert lines["content-type"] == "application/json"
        assert lines["x-openstack-request-id"].startswith("req-")
        body = await reader.readexactly(int(lines["content-length"]))
        self.received.append((head.split()[1], json.loads(body)))
        status = self.statuses.pop(0) if self.statuses else 200
        where = "Location: http://127.0.0.1:1/\r\n" if status == 302 else ""
        writer.write(f"HTTP/1.1 {status} X\r\n{where}Content-Length: 0\r\n\r\n".encode())
        await writer.drain()
        writer.close()

    def close(self) -> None:
        """Stop the server."""
        self._server.close()
        self._loop.run_until_complete(self._server.wait_closed())
