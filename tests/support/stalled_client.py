"""Simulation of a stalled client without waiting for the server's one-minute timeout."""

from __future__ import annotations

import asyncio

from core.http.server import HttpServer


async def stall(server: HttpServer) -> None:
    """Make the only running request miss its body deadline."""
    loop = asyncio.get_running_loop()
    while not (busy := [candidate for candidate in server.connections if candidate.busy]):
        await asyncio.sleep(0)
    (connection,) = busy
    connection.sweep(loop.time() + 1e6)
