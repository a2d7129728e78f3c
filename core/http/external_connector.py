"""aiohttp's connections to servers outside, made to tell a whole body from one that is not. `core.http.external_client` loads it at the first need."""

from __future__ import annotations

import asyncio
from functools import partial

import aiohttp
from aiohttp.client_proto import ResponseHandler


class Connector(aiohttp.TCPConnector):
    """Its connections are `_Careful`."""

    def __init__(self) -> None:
        super().__init__()
        careful: type[ResponseHandler] = _Careful
        self._factory = partial(careful, loop=self._loop)


class _Careful(ResponseHandler):
    _ended = False  # the server has said so

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """The TLS of uvloop drops what waits for a slow reader when the socket ends: so the socket is not read while anything waits."""
        super().connection_made(transport)
        if (limit := getattr(transport, "set_read_buffer_limits", None)) is not None:
            limit(high=1, low=0)

    def pause_reading(self) -> None:
        """The socket, and not the parser too: what that has put aside is lost with the connection."""
        self._reading_paused = True
        self._pause_transport_reading()
        self._drop_timeout()

    def eof_received(self) -> None:
        self._ended = True
        super().eof_received()

    def connection_lost(self, exc: BaseException | None) -> None:
        """Tell the body, which would take a reset for its end, and wait for ever after a bad chunk."""
        is_broken = self.exception() is not None or (exc is not None and not self._ended)
        if is_broken and self._payload is not None and not self._payload.is_eof():
            self._payload.set_exception(aiohttp.ClientPayloadError())
        super().connection_lost(exc)
