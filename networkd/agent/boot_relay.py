"""Relay from bare-metal machines to the boot server and to the block daemon.

It listens on the DHCP port's addresses, and identifies a machine's port by the source address.
The service link buffers whole replies, so the relay fetches a download one byte range at a time.
See docs/internals/bare-metal-boot.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
import socket
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial

import msgspec

from core.errors import Refused, Unavailable
from core.http.client import Reply
from core.http.message import with_retry_after
from core.http.server import HttpServer, Request, Response
from core.rpc.service_client import ServiceLink
from networkd.contract import BOOT_API_PREFIX

log = logging.getLogger("ringstack.boot")

PATH = re.compile(r"/boot\.ipxe|/[\w-]{1,128}/[a-z]{1,16}", re.ASCII)
CONTENT_RANGE = re.compile(r"bytes \d+-\d+/(\d+)")
BODY_BYTES_MAX, RANGE_BYTES, PIPE_BYTES = 256 << 10, 2 << 20, 256 << 10
# For one listener of the network agent. A physical machine can forge addresses, so limits per
# address alone would let it use all of the agent's file descriptors.
CONNECTIONS_MAX = 512
CONCURRENT_MAX = 4  # API calls and NBD connections of one port, each.
READ_TIMEOUT_S, API_TIMEOUT_S, RETRY_S, RANGE_ATTEMPTS = 20.0, 60.0, 2.0, 30
# An idle NBD connection of a machine that lost power ends after a minute.
KEEPALIVE = {socket.TCP_KEEPIDLE: 30, socket.TCP_KEEPINTVL: 10, socket.TCP_KEEPCNT: 3}

PortLookup = Callable[[str], str | None]


def _error(status: int, text: str) -> Response:
    return with_retry_after(Response(status, [("Content-Type", "text/plain")], text.encode()))


async def _pipe(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):  # Either peer may reset its connection.
        while data := await reader.read(PIPE_BYTES):
            writer.write(data)
            await writer.drain()


class BootRelay:
    """The boot relay of one host."""

    def __init__(self, api: ServiceLink) -> None:
        self._api = api
        self._active: Counter[tuple[str, str]] = Counter()  # By port ID and protocol.

    @contextlib.asynccontextmanager
    async def serve(
        self, http: socket.socket, nbd: socket.socket, port_of: PortLookup
    ) -> AsyncIterator[None]:
        """Serve two listening sockets. `port_of` finds the bare-metal port with an address."""
        tasks: set[asyncio.Task[None]] = set()

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            task = asyncio.create_task(self._relay_nbd(port_of, reader, writer))
            tasks.add(task)
            task.add_done_callback(tasks.discard)

        async with contextlib.AsyncExitStack() as cleanup:
            cleanup.callback(lambda: [task.cancel() for task in tasks])
            server = HttpServer(partial(self._handle, port_of), CONNECTIONS_MAX)
            await server.listen(listener=http)
            cleanup.push_async_callback(server.stop, 0.0)
            cleanup.callback((await asyncio.start_server(accept, sock=nbd)).close)
            yield

    @contextlib.contextmanager
    def _slot(self, port_id: str, protocol: str) -> Iterator[None]:
        if self._active[port_id, protocol] >= CONCURRENT_MAX:
            raise Unavailable("SlowDown", "too many concurrent requests")
        self._active[port_id, protocol] += 1
        try:
            yield
        finally:
            self._active -= Counter([(port_id, protocol)])

    async def _call(self, port_id: str, request: Request, offset: int, body: bytes = b"") -> Reply:
        headers = {
            "Range": f"bytes={offset}-{offset + RANGE_BYTES - 1}",
            "Content-Type": "application/octet-stream",
        }
        # The token travels in a header, because the API logs request paths.
        token, _, name = request.path[1:].rpartition("/")
        headers |= {"X-Boot-Token": token, "X-Boot-Host": request.header("host") or ""}
        target = f"{BOOT_API_PREFIX}/ports/{port_id}/{name}"
        with self._slot(port_id, "http"):
            return await self._api.call(
                request.method, target, body, headers=headers, timeout_s=API_TIMEOUT_S
            )

    async def _handle(self, port_of: PortLookup, request: Request) -> Response:
        if (port_id := port_of(request.peer)) is None:
            return _error(404, "no bare-metal port on this network matches the source address")
        is_known = request.method in {"GET", "POST"} and PATH.fullmatch(request.path)
        if not is_known or request.path.endswith("/nbd"):
            return _error(404, "the boot server has no such route")
        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                body = await request.body.read_all(BODY_BYTES_MAX)
            reply = await self._call(port_id, request, 0, body)
        except TimeoutError:
            return _error(408, "the request took too long to arrive")
        except Unavailable as error:
            return _error(503, f"{error.message}; try again")
        except Refused as error:
            return _error(413 if error.code == "EntityTooLarge" else 400, error.message)
        headers = [("Content-Type", reply.headers.get("content-type", "text/plain"))]
        content_range = CONTENT_RANGE.fullmatch(reply.headers.get("content-range", ""))
        if content_range is None:
            return Response(reply.status, headers, reply.body)
        length = int(content_range[1])
        ranges = self._download(port_id, request, reply.body, length)
        return Response(200, headers, ranges, length=length)

    async def _download(
        self, port_id: str, request: Request, data: bytes, length: int
    ) -> AsyncIterator[bytes]:
        """Yield `data` and the remaining ranges of a download, even across a restart of the API."""
        offset = len(data)
        yield data
        while offset < length:
            data = await self._fetch_range(port_id, request, offset, length)
            offset += len(data)
            yield data

    async def _fetch_range(self, port_id: str, request: Request, offset: int, length: int) -> bytes:
        for _ in range(RANGE_ATTEMPTS):
            try:
                reply = await self._call(port_id, request, offset)
            except Unavailable as error:
                log.warning("a download of port %s is delayed: %s", port_id, error.message)
            else:
                if reply.body and reply.headers.get("content-range", "").endswith(f"/{length}"):
                    return reply.body
                if reply.status < 500:
                    break
            await asyncio.sleep(RETRY_S)
        raise Unavailable("DownloadFailed", f"the download of port {port_id} ended at {offset}")

    async def _relay_nbd(
        self, port_of: PortLookup, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Connect a diskless machine to its block daemon. TLS is end to end."""
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(writer.transport.abort)
            peer = writer.get_extra_info("peername")
            if not peer or (port_id := port_of(peer[0])) is None:
                return
            try:
                cleanup.enter_context(self._slot(port_id, "nbd"))
                connection = writer.get_extra_info("socket")
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                for option, value in KEEPALIVE.items():
                    connection.setsockopt(socket.IPPROTO_TCP, option, value)
                reply = await self._api.call("GET", f"{BOOT_API_PREFIX}/ports/{port_id}/nbd")
                if reply.status != 200:
                    return
                address = msgspec.json.decode(reply.body, type=tuple[str, int])
                async with asyncio.timeout(READ_TIMEOUT_S):
                    daemon_reader, daemon_writer = await asyncio.open_connection(*address)
            except (Unavailable, OSError) as error:
                log.warning("the NBD connection of port %s failed: %s", port_id, error)
                return
            cleanup.callback(daemon_writer.transport.abort)
            pipes = _pipe(reader, daemon_writer), _pipe(daemon_reader, writer)
            tasks = [asyncio.create_task(pipe) for pipe in pipes]
            for task in tasks:
                cleanup.callback(task.cancel)
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
