"""The answering end of `core.rpc.service_client`: requests that came over a link, given to a handler as an HTTP server gives them."""

from __future__ import annotations

import asyncio
import itertools
import logging

import msgspec

from core import limits
from core.auth.identity import Identity
from core.auth.service_token import daemon_of
from core.errors import RingstackError
from core.http.message import Request, Response
from core.http.server import Handler
from core.rpc import service_wire as wire
from core.rpc.frame import Frame
from core.rpc.link import ServerConnection

log = logging.getLogger("ringstack.calls")

REST_S = 30.0  # for which the rest of a long answer is kept
CALLER = "caller"  # where a request's context has the identity that its link has proved


class ServiceCalls:
    """Answers calls, each in a task of its own; a caller that goes does not end what it has begun."""

    def __init__(self, handler: Handler) -> None:
        self._handler = handler
        self._tasks: set[asyncio.Task[None]] = set()
        self._numbers = itertools.count(1)
        self._rests: dict[
            tuple[str, int], bytes
        ] = {}  # of long answers, by who has asked and number

    def handle(self, connection: ServerConnection, frame: Frame) -> None:
        """Answer one frame, later."""
        task = asyncio.ensure_future(self._answer(connection, frame))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _answer(self, connection: ServerConnection, frame: Frame) -> None:
        try:
            head = wire.call_of(frame.head)
            if head.rest:
                body = self._rests.pop((head.node, head.rest), None)
                self._reply(connection, frame, head.node, wire.ReplyHead(200), body)
                return
            request = request_of(head, bytes(frame.body))
        except (msgspec.MsgspecError, ValueError) as error:
            log.warning("a malformed call was refused: %s", error)
            connection.reply(frame, wire.BAD)
            return
        try:
            response = await self._handler(request)
            body = await whole(response)
        except RingstackError as error:
            log.warning("%s %s was cut short: %s", request.method, request.path, error.message)
            connection.reply(frame, wire.FAILED)
        except Exception:
            log.exception("%s %s failed", request.method, request.path)
            connection.reply(frame, wire.FAILED)
        else:
            answer = wire.ReplyHead(response.status, tuple(response.headers))
            self._reply(connection, frame, head.node, answer, body)

    def _reply(
        self,
        connection: ServerConnection,
        frame: Frame,
        asker: str,
        answer: wire.ReplyHead,
        body: bytes | None,
    ) -> None:
        """Send what fits into a frame, and keep the rest for a while; None is a rest that is not there any more."""
        if body is None:
            connection.reply(frame, wire.FAILED)
            return
        if len(body) > limits.FRAME_BYTES_MAX:
            key = asker, next(self._numbers)
            self._rests[key] = body[limits.FRAME_BYTES_MAX :]
            asyncio.get_running_loop().call_later(REST_S, self._rests.pop, key, None)
            answer = msgspec.structs.replace(answer, rest=key[1])
        connection.reply(frame, wire.OK, wire.encode(answer), body[: limits.FRAME_BYTES_MAX])


def request_of(head: wire.CallHead, body: bytes) -> Request:
    """A call as a request whose whole body is there. Raises ValueError for a target that no URL has."""
    if not head.target.startswith("/") or not head.target.isascii():
        raise ValueError("the target is no path")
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
    """Who the link of a request has proved to ask; None for one that came over HTTP."""
    found: Identity | None = request.context.get(CALLER)
    return found


async def whole(response: Response) -> bytes:
    """The body in one piece."""
    if isinstance(response.body, bytes):
        pieces = [response.body]
    else:
        pieces = [piece async for piece in response.body]
    return b"".join(pieces)
