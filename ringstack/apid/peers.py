"""Calls between the API processes of the nodes that share a database.

They reach state that each node keeps for itself. A call passes through the other node's `noded`,
which authenticates the caller by its certificate, and is never served on the public port.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import msgspec

from core import limits
from core.api.app import error_response
from core.api.fault import JSON, Fault
from core.decoding import DECODE_ERRORS
from core.env import Env
from core.errors import Refused, Unavailable
from core.http.server import Handler, Request, Response
from core.installation import Installation
from core.rpc.mtls import Trust
from core.rpc.service_client import ServiceLink

PREFIX = "/peer/"
TIMEOUT_S = 3.0

T = TypeVar("T")


class Peers:
    """The other API processes of the cloud, and the operations that this process offers them."""

    def __init__(self, env: Env, installation: Installation) -> None:
        self._env, self._installation = env, installation
        self._operations: dict[str, tuple[type, Callable[[Any], Awaitable[object]]]] = {}
        self.node = installation.config().node

    def names(self) -> list[str]:
        """Return the other nodes that run an API process."""
        config = self._installation.config()
        if config.cluster_listen is None or not config.database:
            return []
        members = Trust(self._installation.identity).membership().members
        return [member.name for member in members if member.name != self.node]

    def offer(self, name: str, kind: type[T], handler: Callable[[T], Awaitable[object]]) -> None:
        """Serve an operation whose argument is decoded as `kind`."""
        self._operations[PREFIX + name] = kind, handler

    async def call(self, node: str, name: str, argument: object, result_type: type[T]) -> T:
        """Run an operation on one of the nodes in `names`.

        Raises:
            Unavailable: The node is unreachable, or does not offer the operation.
        """
        trust = Trust(self._installation.identity)
        if (member := trust.membership().member(node)) is None:
            raise Unavailable("NoAnswer", f"node {node} has left the cluster")
        key = self._installation.secrets().cluster_key
        with contextlib.closing(ServiceLink(self._env, member.address, key, trust=trust)) as link:
            reply = await link.call("POST", PREFIX + name, argument, timeout_s=TIMEOUT_S)
        if reply.status != 200:
            raise Unavailable("NoAnswer", f"node {node} returned status {reply.status}")
        return msgspec.json.decode(reply.body, type=result_type)

    def wrap(self, fallback: Handler) -> Handler:
        """Return a handler for the local socket, which passes other requests to `fallback`."""

        async def handle(request: Request) -> Response:
            if request.path not in self._operations:
                return await fallback(request)
            kind, handler = self._operations[request.path]
            body = await request.body.read_all(limits.FRAME_BYTES_MAX)
            try:
                result = await handler(msgspec.json.decode(body, type=kind))
            except (*DECODE_ERRORS, Refused, Fault) as error:
                return error_response(Fault(400, str(error)))
            return Response(200, [JSON], msgspec.json.encode(result))

        return handle
