"""RPC client that sends HTTP-style requests to another daemon of this cloud.

`call` has the same interface as in `core.http.client.Client`, but the link authenticates the
caller.

Credentials never cross the network in plaintext: the link is a Unix socket on one machine and TLS
between machines.
"""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec

from core.auth.identity_address import follow_identity_service, locate_identity_service
from core.env import Env
from core.errors import Unavailable
from core.http.client import TIMEOUT_S, Reply
from core.installation import Installation
from core.rpc import service_wire as wire
from core.rpc.link import Link
from core.rpc.mtls import Trust

CONNECT_S = 5.0


class ServiceLink:
    """Client for the API process or, if `host` is set, for that host's agent.

    It connects on the first call.
    """

    def __init__(
        self, env: Env, address: str, key: bytes, *, trust: Trust | None = None, host: str = ""
    ) -> None:
        self._link = Link(env, address, key, trust=trust)
        self._host = host
        self._operation = wire.HOST if host else wire.CALL
        self._name = f"the agent of host {host}" if host else "the API"

    @classmethod
    def to_api(cls, env: Env, installation: Installation) -> ServiceLink:
        """Return a client for the API process of this machine's cloud."""
        endpoint = locate_identity_service(installation, installation.config())
        key = installation.secrets().cluster_key
        client = cls(env, endpoint.address, key, trust=endpoint.trust)
        follow_identity_service(client._link, installation)
        return client

    def close(self) -> None:
        """Close the connection."""
        self._link.close()

    async def call(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        headers: dict[str, str] | None = None,
        timeout_s: float = TIMEOUT_S,
    ) -> Reply:
        """Send one request and return the complete reply.

        A `body` that is not bytes is encoded as JSON.

        Raises:
            Unavailable: The daemon is unreachable, fails or does not reply within `timeout_s`.
        """
        request_headers = dict(headers or {})
        data = b"" if body is None else body
        if not isinstance(data, bytes):
            data = msgspec.json.encode(data)
            request_headers.setdefault("Content-Type", "application/json")
        head = wire.CallHead(method, path, tuple(request_headers.items()), self._host)
        try:
            async with asyncio.timeout(timeout_s):
                if not self._link.up and not await self._link.wait_up(CONNECT_S):
                    raise Unavailable("NoAnswer", f"{self._name} cannot be reached")
                reply_head, body = await self._round_trip(head, data)
                pieces, rest = [body], reply_head.rest
                while rest:
                    more, body = await self._round_trip(
                        wire.CallHead("", "", (), self._host, rest=rest)
                    )
                    pieces.append(body)
                    rest = more.rest
        except TimeoutError:
            raise Unavailable("NoAnswer", f"{self._name} did not respond in time") from None
        reply_headers = {name.lower(): value for name, value in reply_head.headers}
        return Reply(reply_head.status, reply_headers, b"".join(pieces))

    async def _round_trip(
        self, head: wire.CallHead, data: bytes = b""
    ) -> tuple[wire.ReplyHead, bytes]:
        """Send one frame and return the reply's head and body, or raise Unavailable."""
        frame = await self._link.request(self._operation, 0, wire.encode(head), data)
        if frame.status != wire.OK:
            raise Unavailable("NoAnswer", f"{self._name} does not respond")
        return msgspec.msgpack.decode(frame.head, type=wire.ReplyHead), bytes(frame.body)
