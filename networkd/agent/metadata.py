"""Metadata proxy that listens in guests' networks and forwards to the Compute API.

The caller is the port that owns the connection's source address in the network that it came from.
Each interface has its own listener, which identifies the network and also carries the replies. The
source address can be trusted because taps drop spoofed addresses (`networkd.plan.port_security`).

Only the IMDSv2 headers are forwarded, and the request reaches the Compute API over this host's
service link. Requests that are signed for S3 go to `networkd.agent.s3_relay` instead.
Each listener also has sockets for `networkd.agent.guest_gateway` and `networkd.agent.boot_relay`.
A request is read completely before it takes a shared slot, so a slow guest delays only itself.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from core.env import Env
from core.errors import Refused, Unavailable
from core.http.message import with_retry_after
from core.http.server import HOP_LIMIT, HttpServer, Request, Response
from core.rpc.service_client import ServiceLink
from networkd.agent.boot_relay import CONNECTIONS_MAX, BootRelay
from networkd.agent.guest_gateway import GuestGateway
from networkd.agent.netns import call_in_namespace
from networkd.agent.s3_relay import S3Relay, is_for_s3
from networkd.contract import BOOT_HTTP_PORT, BOOT_NBD_PORT
from networkd.plan.plan import Listener

log = logging.getLogger("ringstack.metadata")

ADDRESS, PORT, GATEWAY_PORT = "169.254.169.254", 80, 443
IFNAME_BYTES = 16
BODY_BYTES_MAX = 64 << 10
SIGNAL = "/signal/"
READ_TIMEOUT_S = (
    10.0  # Time allowed between the end of a request's headers and the end of its body.
)
TIMEOUT_S = 20.0
CONCURRENT_MAX = 32
CONCURRENT_PER_LINK_MAX = 8  # For all guests behind one interface.
CONCURRENT_PER_PORT_MAX = 4  # For one guest.
METHODS = frozenset({"GET", "HEAD", "POST", "PUT"})
TTL_HEADER, HOP_LIMIT_HEADER = "x-aws-ec2-metadata-token-ttl-seconds", "x-hop-limit"
FORWARDED_HEADERS = ("x-aws-ec2-metadata-token", TTL_HEADER)

PortLookup = Callable[[str, str], str | None]


def no_owner(network: str, address: str) -> str | None:
    """Return None. This is the default owner lookup, which finds no port."""
    del network, address
    return None


def text_response(status: int, text: str) -> Response:
    """Return a plain-text response."""
    headers = [("Content-Type", "text/plain; charset=utf-8")]
    return with_retry_after(Response(status, headers, f"{text}\n".encode()))


def is_safe_path(path: str) -> bool:
    """Return True if a URL path is absolute and has no `.` or `..` segment, encoded or not."""
    lowered = path.lower().replace("%2e", ".").replace("%2f", "/").replace("%5c", "\\")
    parts = lowered.replace("\\", "/").split("/")
    return path.startswith("/") and ".." not in parts and "." not in parts


def _socket(link: str, port: int, address: str = ADDRESS) -> socket.socket:
    listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, link.encode())
        listener.bind((address, port))
        listener.listen(128)
        listener.setblocking(False)
    except OSError:
        listener.close()
        raise
    return listener


class MetadataListener(NamedTuple):
    """A running listener with its socket. `cleanup` stops its HTTP server and its gateway."""

    listener: Listener
    socket: socket.socket
    cleanup: contextlib.AsyncExitStack

    def is_current(self, desired: Listener) -> bool:
        """Return True if the listener matches `desired` and its interface still exists.

        A socket bound to a deleted interface receives nothing, even if a new interface has the same
        name.
        """
        try:
            self.socket.getsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, IFNAME_BYTES)
        except OSError:
            return False
        return self.listener == desired


class MetadataProxy:
    """The metadata listeners of a host.

    The caller must set `owner`, which finds the port that has an address in a network.
    `machine_owner` does the same for bare-metal ports.
    """

    def __init__(self, env: Env, api: ServiceLink, s3: S3Relay | None = None) -> None:
        self._s3 = s3
        self._gateway = GuestGateway(api, s3) if s3 else None
        self._env = env
        self._api = api
        self._boot_relay = BootRelay(api)
        self.owner: PortLookup = no_owner
        self.machine_owner: PortLookup = no_owner
        # By the ID of the port that the agent listens on.
        self._listeners: dict[str, MetadataListener] = {}
        self._slots = asyncio.Semaphore(CONCURRENT_MAX)
        self._requests_by_port: Counter[str] = Counter()  # Requests in progress, by port.

    async def reconcile(self, desired: dict[str, Listener]) -> dict[str, str]:
        """Open and close listeners to match `desired`, and return errors by port ID."""
        faults: dict[str, str] = {}
        for port_id, running in list(self._listeners.items()):
            if port_id not in desired or not running.is_current(desired[port_id]):
                await self.close(port_id)
        for port_id in desired.keys() - self._listeners.keys():
            try:
                self._listeners[port_id] = await self._open(desired[port_id])
            except OSError as error:
                faults[port_id] = f"metadata: {error}"
        return faults

    async def _open(self, listener: Listener) -> MetadataListener:
        def bind(port: int, address: str = ADDRESS) -> socket.socket:
            return call_in_namespace(listener.space, partial(_socket, listener.link, port, address))

        async with contextlib.AsyncExitStack() as cleanup:
            bound_socket = await self._env.offload(partial(bind, PORT))
            link_slots = asyncio.Semaphore(CONCURRENT_PER_LINK_MAX)
            server = HttpServer(
                partial(self._handle, listener.network, link_slots), CONNECTIONS_MAX
            )
            await server.listen(listener=bound_socket)
            cleanup.push_async_callback(server.stop, 0.0)
            if self._gateway is not None:
                tls_socket = await self._env.offload(partial(bind, GATEWAY_PORT))
                port_of = partial(self.owner, listener.network)
                task = asyncio.create_task(self._gateway.serve(tls_socket, port_of))
                cleanup.enter_context(tls_socket)
                cleanup.push_async_callback(asyncio.wait, [task])
                cleanup.callback(task.cancel)
            for address in listener.boot_addresses:
                http, nbd = [
                    cleanup.enter_context(await self._env.offload(partial(bind, port, address)))
                    for port in (BOOT_HTTP_PORT, BOOT_NBD_PORT)
                ]
                machine_of = partial(self.machine_owner, listener.network)
                await cleanup.enter_async_context(self._boot_relay.serve(http, nbd, machine_of))
            return MetadataListener(listener, bound_socket, cleanup.pop_all())

    async def close(self, port_id: str) -> None:
        """Close the listener on a port."""
        await self._listeners.pop(port_id).cleanup.aclose()

    async def stop(self) -> None:
        """Close all listeners."""
        for port_id in list(self._listeners):
            await self.close(port_id)

    async def _handle(
        self, network: str, link_slots: asyncio.Semaphore, request: Request
    ) -> Response:
        port_id = self.owner(network, request.peer)
        if port_id is None:
            return text_response(404, "no server on this network matches the source address")
        if self._s3 is not None and is_for_s3(request):
            return await self._s3.handle(port_id, request)
        if request.method == "PUT" and b"x-forwarded-for" in request.headers:
            return text_response(403, "a token cannot be requested through a proxy")
        if not is_safe_path(request.path):
            return text_response(404, "metadata not found")
        if request.method not in METHODS:
            return text_response(405, "method not allowed: metadata is read-only")
        if self._requests_by_port[port_id] >= CONCURRENT_PER_PORT_MAX:
            return text_response(503, "too many concurrent requests; try again")
        self._requests_by_port[port_id] += 1
        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                body = await request.body.read_all(BODY_BYTES_MAX)
            async with link_slots, self._slots:
                return await self._forward(port_id, request, body)
        except TimeoutError:
            return text_response(408, "the request took too long to arrive")
        except Unavailable as error:
            log.warning("metadata request for port %s failed: %s", port_id, error.message)
            return text_response(503, "the Compute API cannot be reached; try again")
        except Refused as error:
            return text_response(413 if error.code == "EntityTooLarge" else 400, error.message)
        finally:
            self._requests_by_port[port_id] -= 1
            self._requests_by_port += Counter()  # Drop the entries whose count is zero.

    async def _forward(self, port_id: str, request: Request, body: bytes) -> Response:
        method = "GET" if request.method == "HEAD" else request.method
        path = f"/compute/metadata/{port_id}{request.path}"
        # A signal to a stack, which carries its own secret in the path.
        if request.path.startswith(SIGNAL):
            path = f"/orchestration{request.path}"
        headers = {name: value for name in FORWARDED_HEADERS if (value := request.header(name))}
        reply = await self._api.call(
            method, path, body or None, headers=headers, timeout_s=TIMEOUT_S
        )
        # Any other 401 or 403 rejects this agent, and not the guest.
        is_for_guest = reply.headers.get("server") == "EC2ws"
        if (reply.status in {401, 403} and not is_for_guest) or reply.status >= 500:
            raise Unavailable("Metadata", f"status {reply.status}")
        if reply.status == 404:
            return text_response(404, "metadata not found")
        content_type = reply.headers.get("content-type", "text/plain")
        if request.method == "HEAD":
            return Response(reply.status, [("Content-Type", content_type)], length=len(reply.body))
        response = Response(reply.status, [("Content-Type", content_type)], reply.body)
        if TTL_HEADER in reply.headers:
            response.headers.append((TTL_HEADER, reply.headers[TTL_HEADER]))
            request.context[HOP_LIMIT] = int(reply.headers[HOP_LIMIT_HEADER])
            request.keep_alive = False
        return response
