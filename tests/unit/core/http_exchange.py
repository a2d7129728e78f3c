"""A running HTTP server, and a reader of its raw responses."""

from __future__ import annotations

import asyncio

import uvloop


def run(work, timeout_s=60):
    """Run a test's coroutine in uvloop, as production does."""
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(asyncio.wait_for(work, timeout_s))


async def read_response(reader, method="GET"):
    """Read one response and return its status, lower-cased headers and body."""
    head = await reader.readuntil(b"\r\n\r\n")
    status_line, *lines = head.decode().split("\r\n")[:-2]
    headers = {k.lower(): v for k, v in (line.split(": ", 1) for line in lines)}
    status = int(status_line.split()[1])
    if status == 100:
        return status, headers, b""
    body = b""
    if method == "HEAD" or status in {204, 304}:
        pass
    elif headers.get("transfer-encoding") == "chunked":
        while size := int(await reader.readline(), 16):
            body += await reader.readexactly(size)
            await reader.readexactly(2)
        await reader.readexactly(2)
    elif "content-length" in headers:
        body = await reader.readexactly(int(headers["content-length"]))
    else:
        body = await reader.read()
    return status, headers, body
