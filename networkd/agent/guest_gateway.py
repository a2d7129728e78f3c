"""The HTTPS gateway at the metadata address, for the agents of managed guests and for S3.

It forwards three routes to the API (see docs/internals/managed-guests.md). All its limits apply per
port, so the long polls of one guest cannot delay other guests or the metadata service.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import re
import socket
import ssl
from collections import Counter
from collections.abc import Callable
from functools import partial

import msgspec

from core import syscalls
from core.errors import Refused, Unavailable
from core.http.message import with_retry_after
from core.http.server import HttpServer, Request, Response
from core.rpc.service_client import ServiceLink
from networkd.agent.boot_relay import CONNECTIONS_MAX
from networkd.agent.s3_relay import S3Relay, is_for_s3

log = logging.getLogger("ringstack.gateway")

PREFIX, API_PREFIX = "/_guest/", "/managed-guests"
# The number of requests that each route counts as in the rate limit.
ROUTE_COSTS = {("GET", "agent.pyz"): 10, ("GET", "desired"): 1, ("POST", "report"): 1}
REQUESTS_PER_S, BURST_REQUESTS = 5, 50
CONCURRENT_MAX = 4  # For one route of one port.
BODY_BYTES_MAX = 64 << 10
READ_TIMEOUT_S, API_TIMEOUT_S, CERTIFICATE_RETRY_S = 20.0, 45.0, 2.0
QUERY = re.compile(r"(seen=[0-9]{1,18})?")
BEARER = re.compile(r"Bearer ([\w-]{1,128})", re.ASCII)


def _error(status: int, text: str) -> Response:
    return with_retry_after(Response(status, [("Content-Type", "text/plain")], text.encode()))


class GuestGateway:
    """The gateway of one host. Until a guest connects, it has no certificate and no server."""

    def __init__(self, api: ServiceLink, s3: S3Relay) -> None:
        self._api, self._s3 = api, s3
        self._tls: ssl.SSLContext | None = None
        self._active: Counter[tuple[str, str]] = Counter()  # By port ID and route.
        # By port ID: the loop time at which the port may again send a full burst.
        self._refilled_s: dict[str, float] = {}

    async def serve(self, listener: socket.socket, port_of: Callable[[str], str | None]) -> None:
        """Serve a listening socket until cancelled. `port_of` finds the port with an address."""
        loop, readable = asyncio.get_running_loop(), asyncio.Event()
        while True:
            readable.clear()
            loop.add_reader(listener, readable.set)
            try:
                await readable.wait()
            finally:
                loop.remove_reader(listener)
            try:
                self._tls = self._tls or await self._fetch_certificate()
                break
            except Unavailable as error:
                log.warning("the gateway has no certificate: %s", error.message)
            with contextlib.suppress(OSError):
                while True:
                    listener.accept()[0].close()
            await asyncio.sleep(CERTIFICATE_RETRY_S)
        server = HttpServer(partial(self._handle, port_of), CONNECTIONS_MAX, tls=self._tls)
        try:
            await server.listen(listener=listener)
            await loop.create_future()
        finally:
            await server.stop(0.0)

    async def _fetch_certificate(self) -> ssl.SSLContext:
        reply = await self._api.call("GET", f"{API_PREFIX}/gateway-certificate")
        if reply.status != 200:
            raise Unavailable("NoCertificate", f"{API_PREFIX} returned {reply.status}")
        pems = msgspec.json.decode(reply.body, type=dict[str, str])
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.options |= ssl.OP_NO_RENEGOTIATION
        with os.fdopen(
            syscalls.memfd_create("gateway"), "w"
        ) as file:  # The key stays off the disk.
            file.write(pems["key"] + pems["certificate"])
            file.flush()
            context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
        return context

    async def _handle(self, port_of: Callable[[str], str | None], request: Request) -> Response:
        port_id = port_of(request.peer)
        if port_id is None:
            return _error(404, "no server on this network matches the source address")
        if is_for_s3(request):
            return await self._s3.handle(port_id, request)
        route = request.path.removeprefix(PREFIX)
        cost = ROUTE_COSTS.get((request.method, route))
        if cost is None or not QUERY.fullmatch(request.query):
            return _error(404, "the gateway has no such route")
        bearer = BEARER.fullmatch(request.header("authorization") or "")
        if bearer is None:
            return _error(401, "the request has no token")
        if self._active[port_id, route] >= CONCURRENT_MAX or not self._admit(port_id, cost):
            return _error(429, "too many requests; try again")
        self._active[port_id, route] += 1
        # The API continues a long poll after the guest has disconnected, so it must still count.
        return await asyncio.shield(self._forward(port_id, route, bearer[1], request))

    def _admit(self, port_id: str, cost: int) -> bool:
        """Charge a request to a port's token bucket, or return False if the bucket is empty."""
        now_s = asyncio.get_running_loop().time()
        refilled_s = max(self._refilled_s.get(port_id, 0), now_s) + cost / REQUESTS_PER_S
        if refilled_s - now_s > BURST_REQUESTS / REQUESTS_PER_S:
            return False
        if port_id not in self._refilled_s:
            self._refilled_s = {key: at_s for key, at_s in self._refilled_s.items() if at_s > now_s}
        self._refilled_s[port_id] = refilled_s
        return True

    async def _forward(self, port_id: str, route: str, token: str, request: Request) -> Response:
        target = f"{API_PREFIX}/ports/{port_id}/{route}?{request.query}"
        headers = {"X-Guest-Token": token, "Content-Type": "application/json"}
        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                body = await request.body.read_all(BODY_BYTES_MAX)
            reply = await self._api.call(
                request.method, target, body, headers=headers, timeout_s=API_TIMEOUT_S
            )
        except TimeoutError:
            return _error(408, "the request took too long to arrive")
        except Unavailable as error:
            log.warning("the request of port %s failed: %s", port_id, error.message)
            return _error(503, "the API cannot be reached; try again")
        except Refused as error:
            return _error(413 if error.code == "EntityTooLarge" else 400, error.message)
        finally:
            self._active -= Counter([(port_id, route)])
        content_type = reply.headers.get("content-type", "application/json")
        return Response(reply.status, [("Content-Type", content_type)], reply.body)
