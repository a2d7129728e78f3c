"""Metadata for guests: listeners inside their networks and routers, who asks, and the answer of the Compute API.

Who asks is the port that has the connection's source address in the network that it came from. The network is known from the interface: each
has a listener of its own, whose answers leave by it as well. The address is the port's own because no tap lets another one through to here
(`networkd.plan.port_security`). No header of the guest is passed on; the question goes to the Compute API over the link of this host.
A question has been read before it takes one of the places that all share, so a slow guest makes nobody wait but itself.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from core.env import Env
from core.errors import Refused, Unavailable
from core.http.server import HttpServer, Request, Response
from core.rpc.service_client import ServiceLink
from networkd.agent.netns import within
from networkd.plan.plan import Listener

log = logging.getLogger("ringstack.metadata")

ADDRESS, PORT = "169.254.169.254", 80
IFNAME_BYTES = 16
BODY_BYTES_MAX = 64 << 10
SIGNAL = "/signal/"
READ_S = 10.0  # from the end of a question's head to that of its body
TIMEOUT_S = 20.0
AT_ONCE_MAX = 32
AT_ONCE_LINK_MAX = 8  # of the guests behind one interface
AT_ONCE_PORT_MAX = 4  # of one guest
METHODS = frozenset({"GET", "HEAD", "POST", "PUT"})

Owner = Callable[[str, str], str | None]


def nobody(network: str, address: str) -> str | None:
    """No port at all."""
    del network, address
    return None


def plain(status: int, text: str) -> Response:
    """An answer in plain words."""
    return Response(status, [("Content-Type", "text/plain; charset=utf-8")], f"{text}\n".encode())


def safe_path(path: str) -> bool:
    """The path stays below the port's own metadata."""
    lowered = path.lower().replace("%2e", ".").replace("%2f", "/").replace("%5c", "\\")
    parts = lowered.replace("\\", "/").split("/")
    return path.startswith("/") and ".." not in parts and "." not in parts


def _socket(link: str) -> socket.socket:
    listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, link.encode())
        listener.bind((ADDRESS, PORT))
        listener.listen(128)
        listener.setblocking(False)
    except OSError:
        listener.close()
        raise
    return listener


class MetadataListener(NamedTuple):
    """A listener at work."""

    listener: Listener
    socket: socket.socket
    server: HttpServer

    def stands(self, wanted: Listener) -> bool:
        """It listens where it should. One whose interface has gone hears nothing more, also when there is a new one of that name."""
        try:
            self.socket.getsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, IFNAME_BYTES)
        except OSError:
            return False
        return self.listener == wanted


class Metadata:
    """All listeners of a host. Whoever knows sets `owner`, which finds the port with an address in a network."""

    def __init__(self, env: Env, api: ServiceLink) -> None:
        self._env = env
        self._api = api
        self.owner: Owner = nobody
        self._doors: dict[str, MetadataListener] = {}  # by port of ours
        self._free = asyncio.Semaphore(AT_ONCE_MAX)
        self._asking: Counter[str] = Counter()  # by port

    async def settle(self, wanted: dict[str, Listener]) -> dict[str, str]:
        """Listen where it is wanted, and nowhere else; what failed, by port of ours."""
        faults: dict[str, str] = {}
        for port_id, door in list(self._doors.items()):
            if port_id not in wanted or not door.stands(wanted[port_id]):
                await self.close(port_id)
        for port_id in wanted.keys() - self._doors.keys():
            try:
                self._doors[port_id] = await self._open(wanted[port_id])
            except OSError as error:
                faults[port_id] = f"metadata: {error}"
        return faults

    async def _open(self, listener: Listener) -> MetadataListener:
        made = await self._env.offload(
            lambda: within(listener.space, partial(_socket, listener.link))
        )
        places = asyncio.Semaphore(AT_ONCE_LINK_MAX)
        server = HttpServer(partial(self._handle, listener.network, places))
        await server.listen(listener=made)
        return MetadataListener(listener, made, server)

    async def close(self, port_id: str) -> None:
        """Listen there no more."""
        await self._doors.pop(port_id).server.stop(0.0)

    async def stop(self) -> None:
        """Listen nowhere."""
        for port_id in list(self._doors):
            await self.close(port_id)

    async def _handle(self, network: str, places: asyncio.Semaphore, request: Request) -> Response:
        port_id = self.owner(network, request.peer)
        if port_id is None:
            return plain(404, "no server of this cloud has your address here")
        if not safe_path(request.path):
            return plain(404, "there is no such metadata")
        if request.method not in METHODS:
            return plain(405, "metadata is read")
        if self._asking[port_id] >= AT_ONCE_PORT_MAX:
            return plain(503, "too many questions at once; ask again")
        self._asking[port_id] += 1
        try:
            async with asyncio.timeout(READ_S):
                body = await request.body.read_all(BODY_BYTES_MAX)
            async with places, self._free:
                return await self._ask(port_id, request, body)
        except TimeoutError:
            return plain(408, "the question took too long to come")
        except Unavailable as error:
            log.warning("metadata of port %s: %s", port_id, error.message)
            return plain(503, "the Compute API cannot be reached; ask again")
        except Refused as error:
            return plain(413 if error.code == "EntityTooLarge" else 400, error.message)
        finally:
            self._asking[port_id] -= 1
            self._asking += Counter()  # forgets those that ask nothing

    async def _ask(self, port_id: str, request: Request, body: bytes) -> Response:
        method = "GET" if request.method == "HEAD" else request.method
        path = f"/compute/metadata/{port_id}{request.path}"
        if request.path.startswith(SIGNAL):  # to a stack: its own secret is in it
            path = f"/orchestration{request.path}"
        reply = await self._api.call(method, path, body or None, timeout_s=TIMEOUT_S)
        if reply.status in {401, 403} or reply.status >= 500:
            raise Unavailable("Metadata", f"status {reply.status}")
        if reply.status == 404:
            return plain(404, "there is no such metadata")
        kind = reply.headers.get("content-type", "text/plain")
        if request.method == "HEAD":
            return Response(reply.status, [("Content-Type", kind)], length=len(reply.body))
        return Response(reply.status, [("Content-Type", kind)], reply.body)
