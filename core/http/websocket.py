"""WebSockets of the control plane: a handler answers with `WebSocketUpgrade`, and aiohttp does the rest.

A client that says nothing, not even that it is there, is let go after a minute.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable

from aiohttp import WSMsgType, web

from core.http.message import Request, Response

# It warns of each subprotocol that it does not know, in the words of whoever offers it.
logging.getLogger("aiohttp.websocket").setLevel(logging.ERROR)

MESSAGE_BYTES_MAX = 1 << 20
PING_S = 40.0  # of silence; the answer may take half as long
NORMAL, REFUSED, LATER = 1000, 1008, 1013  # why one ends (RFC 6455, section 7.4.1)


def is_offered(request: Request) -> bool:
    """Whether a client wants a request to become a WebSocket."""
    offered = (request.header("upgrade") or "").lower().split(",")
    return "websocket" in (one.strip() for one in offered)


class WebSocket:
    """One connection as its server has it: an iterator over the messages that come, text or not."""

    def __init__(self, socket: web.WebSocketResponse) -> None:
        self._socket = socket

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """What the client sends, until it ends."""
        async for message in self._socket:
            if message.type is WSMsgType.ERROR:
                return
            yield message.data.encode() if message.type is WSMsgType.TEXT else message.data
            await asyncio.sleep(0)  # thousands may have come at once: others have their turn

    async def send(self, data: bytes) -> None:
        """One message; waits while the client does not read. Raises ConnectionError when it has gone."""
        await self._socket.send_bytes(data)

    async def close(self, code: int = NORMAL, reason: str = "") -> None:
        """Say why it ends. May be repeated."""
        await self._socket.close(code=code, message=reason.encode())


class WebSocketUpgrade(Response):
    """The answer that makes a WebSocket of a request, with the first of these subprotocols that is offered; `talk` is its other end."""

    def __init__(self, talk: Callable[[WebSocket], Awaitable[None]], *subprotocols: str) -> None:
        super().__init__(101)
        self._talk, self._subprotocols = talk, subprotocols

    async def run(self, asked: web.BaseRequest) -> web.StreamResponse:
        """Shake hands and talk, until one of both ends it; a handshake that is none is answered 400."""
        socket = web.WebSocketResponse(
            protocols=self._subprotocols,
            heartbeat=PING_S,
            compress=False,
            max_msg_size=MESSAGE_BYTES_MAX,
        )
        socket.headers.extend([*self.headers, ("Server", "Ringstack")])
        try:
            is_handshake = asked.method == "GET" and bool(socket.can_prepare(asked))
        except ValueError:  # of bytes outside ASCII
            is_handshake = False
        if not is_handshake:
            refusal = web.Response(status=400, text="this is no handshake of a WebSocket\n")
            refusal.force_close()
            return refusal
        await socket.prepare(asked)
        await self._talk(WebSocket(socket))
        await socket.close()
        return socket
