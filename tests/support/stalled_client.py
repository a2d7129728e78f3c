"""A client that has stopped sending, without waiting for the minute after which a server minds."""

from __future__ import annotations

import asyncio

from core.http.server import HttpServer


async def stall(server: HttpServer) -> None:
    """Let the one request at work be too late with its body."""
    loop = asyncio.get_running_loop()
    while not (busy := [one for one in server.connections if one.busy]):
        await asyncio.sleep(0)
    (connection,) = busy
    connection.sweep(loop.time() + 1e6)
