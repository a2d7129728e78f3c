"""A minimal HTTP server for measuring client, kernel and loopback overhead.

`python -m bench.noop_server PORT` responds to every bodiless request with the same 4 KiB.
"""

from __future__ import annotations

import asyncio
import sys
from typing import cast

import uvloop

BODY = b"x" * 4096
RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(BODY) + BODY


class NoopProtocol(asyncio.Protocol):
    """One connection. A request split across packets is answered when its end arrives."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        """Send the response when the request's headers are complete."""
        if data.endswith(b"\r\n\r\n"):
            self._transport.write(RESPONSE)


async def serve(port: int) -> None:
    """Serve until the process ends."""
    server = await asyncio.get_running_loop().create_server(NoopProtocol, "127.0.0.1", port)
    await server.serve_forever()


if __name__ == "__main__":
    uvloop.run(serve(int(sys.argv[1])))
