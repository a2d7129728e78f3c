"""Server side of `core.rpc.service_client`.

Requests that arrive over a link are passed to a handler in the same form as HTTP requests.
"""

from __future__ import annotations

import asyncio
import itertools
import logging

import msgspec

from core import limits
from core.auth.identity import Identity
from core.auth.service_token import daemon_of
from core.decoding import DECODE_ERRORS
from core.errors import RingstackError
from core.http.message import Request, Response
from core.http.server import Handler
from core.rpc import service_wire as wire
from core.rpc.frame import Frame
from core.rpc.link import ServerConnection

log = logging.getLogger("ringstack.calls")

REMAINDER_TTL_S = 30.0  # How long the remainder of a long response is retained.
CALLER = "caller"  # Request context key for the identity that the link authenticated.


class ServiceCalls:
    """Dispatcher that runs each call in a separate task.

    A call continues even if the caller disconnects.
    """

    def __init__(self, handler: Handler) -> None:
        self._handler = handler
        self._tasks: set[asyncio.Task[None]] = set()
        self._numbers = itertools.count(1)
        self._remainders: dict[
            tuple[str, int], bytes
        ] = {}  # Remainders of long responses, by calling node and number.

    def handle(self, connection: ServerConnection, frame: Frame) -> None:
        """Start a background task that replies to the frame."""
        task = asyncio.ensure_future(self._serve(connection, frame))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _serve(self, connection: ServerConnection, frame: Frame) -> None:
        try:
            head = wire.call_of(frame.head)
            if head.rest:
                body = self._remainders.pop((head.node, head.rest), None)
                self._reply(connection, frame, head.node, wire.ReplyHead(200), body)
                return
            request = request_of(head, bytes(frame.body))
        except (*DECODE_ERRORS, ValueError) as error:
            log.warning("rejected a malformed call: %s", error)
            connection.reply(frame, wire.BAD)
            return
        try:
            response = await self._handler(request)
            body = await read_response_body(response)
        except RingstackError as error:
            log.warning("%s %s was aborted: %s", request.method, request.path, error.message)
            connection.reply(frame, wire.FAILED)
        except Exception:
            log.exception("%s %s failed", request.method, request.path)
            connection.reply(frame, wire.FAILED)
        else:
            reply_head = wire.ReplyHead(response.status, tuple(response.headers))
            self._reply(connection, frame, head.node, reply_head, body)

    def _reply(
        self,
        connection: ServerConnection,
        frame: Frame,
        caller_node: str,
        reply_head: wire.ReplyHead,
        body: bytes | None,
    ) -> None:
        """Send as much of a response body as fits in one frame.

        The remainder is stored for `REMAINDER_TTL_S` seconds, so that the client can fetch it with
        further calls. If `body` is None, the client requested a remainder that is no longer stored,
        and the call fails.
        """
        if body is None:
            connection.reply(frame, wire.FAILED)
            return
        if len(body) > limits.FRAME_BYTES_MAX:
            key = caller_node, next(self._numbers)
            self._remainders[key] = body[limits.FRAME_BYTES_MAX :]
            asyncio.get_running_loop().call_later(REMAINDER_TTL_S, self._remainders.pop, key, None)
            reply_head = msgspec.structs.replace(reply_head, rest=key[1])
        connection.reply(frame, wire.OK, wire.encode(reply_head), body[: limits.FRAME_BYTES_MAX])


def request_of(head: wire.CallHead, body: bytes) -> Request:
    """Convert a call to a request with a fully buffered body.

    Raises:
        ValueError: The target is not an absolute ASCII path.
    """
    if not head.target.startswith("/") or not head.target.isascii():
        raise ValueError("the request target is not a valid path")
    path, _, query = head.target.partition("?")
    headers = {name.lower().encode("latin-1"): value.encode() for name, value in head.headers}
    request = Request(head.method, path, query, headers)
    request.peer = head.node or "local"
    request.context[CALLER] = daemon_of(head.node)
    request.body.length = len(body)
    if body:
        request.body.feed(body)
    request.body.finish()
    return request


def caller_of(request: Request) -> Identity | None:
    """Return the identity authenticated by the link, or None for an HTTP request."""
    identity: Identity | None = request.context.get(CALLER)
    return identity


async def read_response_body(response: Response) -> bytes:
    """Return the complete response body as bytes."""
    if isinstance(response.body, bytes):
        pieces = [response.body]
    else:
        pieces = [piece async for piece in response.body]
    return b"".join(pieces)
