"""RPC client of the queue daemon, for relays and for the other daemons of this cloud.

All calls share one connection. The first connection makes the supervisor start the daemon.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

import msgspec

from core.env import Env
from core.errors import Unavailable
from core.http.client import Reply
from core.http.message import Request, Response
from core.installation import Installation
from core.observability.request_scope import ACTOR, PARENT, current_request_id
from core.observability.trace import TRACE
from core.rpc import queue_wire as wire
from core.rpc.frame import Frame
from core.rpc.link import Link

DAEMON = "queued"
CONNECT_TIMEOUT_S = 15.0  # Allows for the start of the daemon on a busy machine.
TIMEOUT_S = 50.0  # Allows for a long poll of 20 s and for slow storage.


class NotSent(Unavailable):
    """The request did not reach a queue daemon, so it had no effect."""

    def __init__(self) -> None:
        super().__init__("NotSent", "The queue service cannot be reached. Retry the request.")


class QueueClient:
    """A client of one queue daemon. It connects on the first call.

    Cancelling a call also cancels it in the daemon. The methods raise `NotSent` if the request had
    no effect, and another `Unavailable` if its outcome is unknown.
    """

    def __init__(self, link: Link, connect_timeout_s: float = CONNECT_TIMEOUT_S) -> None:
        self.link = link
        self.buffered_bytes: Counter[str] = Counter()  # By client address. See `queue_relay`.
        self._connect_timeout_s = connect_timeout_s

    @classmethod
    def local(cls, env: Env, installation: Installation) -> QueueClient:
        """Return a client of this node's daemon, which serves every project of the cloud."""
        return cls(Link(env, installation.socket(DAEMON), installation.secrets().cluster_key))

    def close(self) -> None:
        """Close the connection."""
        self.link.close()

    async def call(
        self, path: str, body: Any = None, *, method: str = "POST", timeout_s: float = TIMEOUT_S
    ) -> Reply:
        """Call the internal API. A `body` that is not bytes is encoded as JSON."""
        return reply_of(*await self.exchange(*internal_call(method, path, body), timeout_s))

    async def relay(self, api: str, request: Request, body: bytes, prefix: str = "") -> Response:
        """Pass a client's request to a public API, which authenticates the client.

        `prefix` is the part of `request.path` that selects the API.
        """
        assert api != wire.INTERNAL
        head = wire.CallHead(
            api,
            request.method,
            request.path,
            request.query,
            request.headers,
            request.scheme,
            request.peer,
            request.tls_version,
            request.context.get("id", ""),
            prefix,
            parent_id=request.context.get(PARENT, ""),
        )
        started_s = asyncio.get_running_loop().time()
        reply, data = await self.exchange(head, body)
        if reply.actor is not None:
            request.context[ACTOR] = reply.actor
        if reply.is_long_poll and (trace := TRACE.get()) is not None:
            trace.long_poll_s += asyncio.get_running_loop().time() - started_s
        return Response(reply.status, reply.headers, data)

    async def exchange(
        self, head: wire.CallHead, body: bytes, timeout_s: float = TIMEOUT_S
    ) -> tuple[wire.ReplyHead, bytes]:
        """Send one call, and return the head and the whole body of its reply."""
        link = self.link
        if not link.up and not await link.wait_up(min(timeout_s, self._connect_timeout_s)):
            raise NotSent
        if link.congested:
            await self._wait_for_room(timeout_s)
        frame = await self._round_trip(wire.CALL, wire.encode(head), body, timeout_s)
        reply, data = wire.decode_reply(frame.head), bytes(frame.body)
        while len(data) < reply.size:
            try:
                rest = await self._round_trip(wire.REST, wire.encode(frame.call), b"", timeout_s)
            except NotSent:
                raise _unknown_outcome() from None
            data += rest.body
        return reply, data

    async def _wait_for_room(self, timeout_s: float) -> None:
        """Wait for earlier bodies to be sent. A clogged link would drop calls and cancellations."""
        try:
            async with asyncio.timeout(timeout_s):
                await self.link.writable()
        except TimeoutError:
            raise NotSent from None

    async def _round_trip(
        self, operation: int, head: bytes, body: bytes, timeout_s: float
    ) -> Frame:
        loop, link = asyncio.get_running_loop(), self.link
        future: asyncio.Future[Frame | None] = loop.create_future()

        def finish(frame: Frame | None) -> None:
            if not future.done():
                future.set_result(frame)

        number = link.call(operation, 0, head, body, finish)
        if future.done():  # The link is down or clogged.
            raise NotSent
        timer, frame = loop.call_later(timeout_s, finish, None), None
        try:
            frame = await future
        finally:
            timer.cancel()
            if frame is None:
                link.abandon(number)
                link.abandon(link.call(wire.CANCEL, 0, wire.encode(number), b"", finish))
        if frame is not None and frame.status == wire.NOT_SERVED:
            raise NotSent
        if frame is None or frame.status != wire.OK:
            raise _unknown_outcome()
        return frame


def internal_call(method: str, path: str, body: Any) -> tuple[wire.CallHead, bytes]:
    """Return the head and the body of a call to the internal API."""
    if not isinstance(body, bytes):
        body = b"" if body is None else msgspec.json.encode(body)
    path, _, query = path.partition("?")
    return wire.CallHead(wire.INTERNAL, method, path, query, request_id=current_request_id()), body


def reply_of(head: wire.ReplyHead, body: bytes) -> Reply:
    """Convert a reply to the type that HTTP clients return."""
    return Reply(head.status, {name.lower(): value for name, value in head.headers}, body)


def _unknown_outcome() -> Unavailable:
    return Unavailable(
        "NoAnswer", "The queue service did not respond. The request may have taken effect."
    )
