"""An aiohttp connector that reliably detects truncated response bodies.

It is imported lazily by `core.http.external_client`.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import aiohttp
from aiohttp.client_proto import ResponseHandler


class Connector(aiohttp.TCPConnector):
    """A TCP connector whose connections use the `_TruncationAwareHandler` protocol."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        handler_type: type[ResponseHandler] = _TruncationAwareHandler
        self._factory = partial(handler_type, loop=self._loop)


class _TruncationAwareHandler(ResponseHandler):
    _ended = False  # The server closed the connection cleanly.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Stop reading the socket while any TLS data is buffered.

        Otherwise uvloop's TLS drops data buffered for a slow reader when the socket closes.
        """
        super().connection_made(transport)
        if (limit := getattr(transport, "set_read_buffer_limits", None)) is not None:
            limit(high=1, low=0)

    def pause_reading(self) -> None:
        """Pause reading from the socket, but do not pause the HTTP parser.

        A paused parser would lose its buffered data if the server disconnected.
        """
        self._reading_paused = True
        self._pause_transport_reading()
        self._drop_timeout()

    def eof_received(self) -> None:
        self._ended = True
        super().eof_received()

    def connection_lost(self, exc: BaseException | None) -> None:
        """Fail an unfinished body if the connection broke.

        Otherwise the body would treat a reset as its end, or wait forever after a bad chunk.
        """
        is_broken = self.exception() is not None or (exc is not None and not self._ended)
        if is_broken and self._payload is not None and not self._payload.is_eof():
            self._payload.set_exception(aiohttp.ClientPayloadError())
        super().connection_lost(exc)
