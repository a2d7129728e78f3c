"""Requests to another daemon of this cloud: `call` as `core.api.client.Client` has it, over a link that proves who asks.

Nothing that opens anything goes over a wire in clear: on one machine the link is a unix socket, between machines TLS.
"""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec

from core.api.client import TIMEOUT_S, Reply
from core.auth.identity_address import identity_place
from core.env import Env
from core.errors import Unavailable
from core.installation import Installation
from core.rpc import service_wire as wire
from core.rpc.link import Link
from core.rpc.mtls import Trust

CONNECT_S = 5.0


class ServiceLink:
    """The API process of the cloud, or with `host` the agent of that host. It connects at the first call."""

    def __init__(
        self, env: Env, address: str, key: bytes, *, trust: Trust | None = None, host: str = ""
    ) -> None:
        self._link = Link(env, address, key, trust=trust)
        self._host = host
        self._operation = wire.HOST if host else wire.CALL
        self._name = f"the agent of host {host}" if host else "the API"

    @classmethod
    def to_api(cls, env: Env, installation: Installation) -> ServiceLink:
        """The APIs of the cloud that this machine belongs to."""
        place = identity_place(installation, installation.config())
        key = installation.secrets().cluster_key
        return cls(env, place.address, key, trust=place.trust)

    def close(self) -> None:
        """Let go of the connection."""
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
        """One request; `body` is bytes, or anything that becomes JSON. Raises Unavailable."""
        sent = dict(headers or {})
        data = b"" if body is None else body
        if not isinstance(data, bytes):
            data = msgspec.json.encode(data)
            sent.setdefault("Content-Type", "application/json")
        head = wire.CallHead(method, path, tuple(sent.items()), self._host)
        try:
            async with asyncio.timeout(timeout_s):
                if not self._link.up and not await self._link.wait_up(CONNECT_S):
                    raise Unavailable("NoAnswer", f"{self._name} cannot be reached")
                answer, body = await self._ask(head, data)
                pieces, rest = [body], answer.rest
                while rest:
                    more, body = await self._ask(wire.CallHead("", "", (), self._host, rest=rest))
                    pieces.append(body)
                    rest = more.rest
        except TimeoutError:
            raise Unavailable("NoAnswer", f"{self._name} does not answer: too slow") from None
        names = {name.lower(): value for name, value in answer.headers}
        return Reply(answer.status, names, b"".join(pieces))

    async def _ask(self, head: wire.CallHead, data: bytes = b"") -> tuple[wire.ReplyHead, bytes]:
        """One frame there and one back. Raises Unavailable."""
        frame = await self._link.ask(self._operation, 0, wire.encode(head), data)
        if frame.status != wire.OK:
            raise Unavailable("NoAnswer", f"{self._name} does not answer")
        return msgspec.msgpack.decode(frame.head, type=wire.ReplyHead), bytes(frame.body)
