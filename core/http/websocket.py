"""WebSockets for the control plane.

A handler returns `WebSocketUpgrade`, and aiohttp runs the protocol.

A client that sends nothing, not even a pong, is disconnected after a minute.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable

from aiohttp import WSMsgType, web

from core.http.message import Request, Response

# aiohttp warns about each unknown subprotocol, which would log client-controlled text.
logging.getLogger("aiohttp.websocket").setLevel(logging.ERROR)

MESSAGE_BYTES_MAX = 1 << 20
PING_S = 40.0  # Idle time before a ping. The pong may take half as long.
NORMAL, REFUSED, TRY_AGAIN_LATER = 1000, 1008, 1013  # Close codes (RFC 6455, section 7.4.1).


def is_offered(request: Request) -> bool:
    """Return True if the request offers an upgrade to WebSocket."""
    offered = (request.header("upgrade") or "").lower().split(",")
    return "websocket" in (protocol.strip() for protocol in offered)


class WebSocket:
    """The server side of a WebSocket, which iterates over text and binary messages."""

    def __init__(self, socket: web.WebSocketResponse) -> None:
        self._socket = socket

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Yield the client's messages as bytes until the connection closes."""
        async for message in self._socket:
            if message.type is WSMsgType.ERROR:
                return
            yield message.data.encode() if message.type is WSMsgType.TEXT else message.data
            # Yield to other tasks, since thousands of messages may be buffered.
            await asyncio.sleep(0)

    async def send(self, data: bytes) -> None:
        """Send one binary message, waiting while the client is not reading.

        Raises:
            ConnectionError: The client has disconnected.
        """
        await self._socket.send_bytes(data)

    async def close(self, code: int = NORMAL, reason: str = "") -> None:
        """Close the WebSocket with a code and reason; the call is idempotent."""
        await self._socket.close(code=code, message=reason.encode())


class WebSocketUpgrade(Response):
    """A response that upgrades a request to a WebSocket and runs `handler` on it.

    It selects the first of `subprotocols` that the client offers.
    """

    def __init__(self, handler: Callable[[WebSocket], Awaitable[None]], *subprotocols: str) -> None:
        super().__init__(101)
        self._handler, self._subprotocols = handler, subprotocols

    async def run(self, web_request: web.BaseRequest) -> web.StreamResponse:
        """Complete the handshake and run `handler` until either side closes.

        An invalid handshake gets a 400 response.
        """
        socket = web.WebSocketResponse(
            protocols=self._subprotocols,
            heartbeat=PING_S,
            compress=False,
            max_msg_size=MESSAGE_BYTES_MAX,
        )
        socket.headers.extend([*self.headers, ("Server", "Ringstack")])
        try:
            is_handshake = web_request.method == "GET" and bool(socket.can_prepare(web_request))
        except ValueError:  # Raised for non-ASCII bytes.
            is_handshake = False
        if not is_handshake:
            rejection = web.Response(status=400, text="this is not a WebSocket handshake\n")
            rejection.force_close()
            return rejection
        await socket.prepare(web_request)
        await self._handler(WebSocket(socket))
        await socket.close()
        return socket
