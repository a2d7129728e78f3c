"""The control-plane HTTP server: aiohttp with the limits of `core.http.listener`.

aiohttp handles parsing, framing, keep-alive and WebSockets. Handlers use the same `Request` and
`Response` types as for in-process calls from the console or a stack. Request bodies are never
decompressed.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator

from aiohttp import StreamReader, web
from aiohttp.abc import AbstractStreamWriter
from aiohttp.http import HttpProcessingError, RawRequestMessage

from core import limits
from core.http.listener import (
    BODYLESS,
    CONTINUE,
    OVERHEAD_BYTES_MAX,
    Connection,
    Listener,
    ascii_request_line,
    close_body,
    framing_error,
    raw_error_response,
    report_failure,
)
from core.http.message import Body, Request, Response
from core.http.websocket import WebSocketUpgrade

log = logging.getLogger("ringstack.api_server")
# Malformed HTTP from untrusted clients gets a 400 and is not logged. Each log entry would be a
# traceback that contains a header value.
log.addFilter(lambda record: not isinstance((record.exc_info or (0, 0))[1], HttpProcessingError))

# aiohttp keeps reading until twice this much of a body is buffered.
READ_BYTES = 64 * limits.KIB


class ApiServer(Listener):
    """A listener that serves `handler` with aiohttp."""

    def _connection(self) -> ApiConnection:
        return ApiConnection(self)


class ApiConnection(Connection):
    """An adapter between a socket and aiohttp's protocol.

    On its own, aiohttp does not limit connections, time out slow clients or handle a half-close.
    """

    def __init__(self, server: ApiServer) -> None:
        super().__init__(server)
        self._protocol = web.Server(
            self._serve,
            request_factory=self._create_request,
            logger=log,
            access_log=None,
            tcp_keepalive=False,
            auto_decompress=False,
            read_bufsize=READ_BYTES,
            lingering_time=limits.LINGER_S,
            max_line_size=limits.URL_BYTES_MAX,
            max_field_size=limits.HEADER_BYTES_MAX,
            max_headers=limits.HEADER_COUNT_MAX,
        )()
        # Body stream of the latest request that aiohttp started.
        self._content: StreamReader | None = None
        # aiohttp's task that loops over requests.
        self._request_loop: asyncio.Task[None] | None = None
        self._dispatch_pending = False  # The latest request has not reached `_serve` yet.
        self._waiting = False  # A handler is waiting for more of the body.
        # Loop time when the handler stopped waiting. Time since then does not count against the
        # client.
        self._fed_at = 0.0
        self._expects_continue = False
        self._between_requests = True  # The next byte starts a new request.
        self._buffered_bytes = 0  # Bytes that aiohttp has buffered for requests not yet started.
        self._upgraded = False  # Upgraded to a WebSocket.

    # -- transport callbacks -------------------------------------------------------------------

    def _feed(self, data: bytes) -> None:
        assert self._transport is not None
        # Connect late, because only now is it known whether the transport uses TLS.
        if not self._protocol.connected:
            self._protocol.connection_made(self._transport)
        content = self._content
        body_complete = (content is None or content.is_eof()) and not self._queued
        if self._between_requests and body_complete and not self.busy:
            self._between_requests = False
            self._arm(limits.HEADER_TIMEOUT_S)
            data = ascii_request_line(data)
        before = 0 if content is None else content.total_bytes
        try:
            self._protocol.data_received(data)
        except IndexError:  # aiohttp's URL parser raises this for a target such as `a://[]@`.
            self._reject(400, "the request target is not a valid URL")
        if self._upgraded or (content is not None and content.total_bytes > before):
            self._buffered_bytes = 0
        else:
            self._buffered_bytes += len(data)
        if self._buffered_bytes > OVERHEAD_BYTES_MAX:
            self._reject(431, "the request headers are too large")
        self._pass_body()

    def _reject(self, status: int, message: str) -> None:
        """Close the connection, with an error response unless another response is due."""
        assert self._transport is not None
        if not self.busy and not self._closing:
            self._transport.write(raw_error_response(status, message))
        self.close()

    def eof_received(self) -> bool:
        """Handle a half-close, still responding to any complete request.

        This includes a request that aiohttp has not handed over yet.
        """
        self._ended = True
        self._pass_body()
        if self._note_half_close() or (self._client_finished and not self.busy):
            self.close()
        return not self._upgraded

    def connection_lost(self, exc: Exception | None) -> None:
        """Deliver the body data already received, then notify aiohttp."""
        self._lost = self._waiting = True
        self._pass_body()
        self._protocol.connection_lost(exc)
        request_loop, self._request_loop = self._request_loop, None
        if request_loop is not None and not self.busy:
            # Otherwise the task keeps waiting, untracked, for the rest of a rejected body.
            request_loop.cancel()
        super().connection_lost(exc)

    def pause_writing(self) -> None:
        """Start the timeout for a client that reads more slowly than the server writes."""
        self._arm(limits.BODY_TIMEOUT_S)
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        """Resume writing after the client has caught up."""
        if self.busy:
            self._disarm()
        self._protocol.resume_writing()

    # -- body flow -----------------------------------------------------------------------------

    def want_body(self) -> None:
        """Fetch buffered body data for the handler, first sending `100 Continue` if due."""
        assert self._transport is not None
        if self._expects_continue and not self._closing:
            self._expects_continue = False
            self._transport.write(CONTINUE)
        if not self._waiting:
            self._waiting = True
            self._body_start += self._loop.time() - self._fed_at
        self._loop.call_soon(self._pass_body)

    def resume_input(self) -> None:
        """Do nothing, because body data is fetched only when the handler waits for it."""

    def _pass_body(self) -> None:
        """Move body data from aiohttp's buffer to a waiting handler."""
        if self._current_request is None or self._content is None or not self._waiting:
            return
        body, content = self._current_request.body, self._content
        try:
            # Reading makes the parser resume with the input that it had set aside.
            while data := content.read_nowait():
                self._waiting, self._fed_at = False, self._loop.time()
                body.feed(data)
        except (web.RequestPayloadError, HttpProcessingError, ConnectionError) as error:
            body.fail(f"the body is broken: {error}")
            return
        self._body_bytes = content.total_bytes
        if content.at_eof():
            body.finish()
        # aiohttp queued a parse error without reporting it to the body stream.
        elif self._queued:
            body.fail("the framing of the body is broken")
        elif self._lost or self._ended:
            body.fail("the body ended early")

    def _awaited_body(self) -> Body | None:
        content = self._content
        if (
            self._current_request is None
            or content is None
            or content.is_eof()
            or not self._waiting
        ):
            return None
        return self._current_request.body

    # -- handling ------------------------------------------------------------------------------

    @property
    def _queued(self) -> bool:
        """True if aiohttp has parsed messages that it has not started to handle."""
        return bool(self._protocol._messages)  # noqa: SLF001 - aiohttp has no public API

    def _create_request(
        self,
        message: RawRequestMessage,
        content: StreamReader,
        protocol: web.RequestHandler,
        writer: AbstractStreamWriter,
        task: asyncio.Task[None],
    ) -> web.BaseRequest:
        """Create aiohttp's request object, a few loop iterations before `_serve` runs.

        If the request target is an absolute URL, its scheme and host are removed, because decoding
        an invalid host can raise an exception.
        """
        self._content, self._request_loop, self._dispatch_pending = content, task, True
        if message.url.absolute:
            message = message._replace(url=message.url.relative())
        return web.BaseRequest(message, content, protocol, writer, task, self._loop)

    async def _serve(self, web_request: web.BaseRequest) -> web.StreamResponse:
        """Handle a request, and write the whole response before returning to aiohttp.

        The connection therefore stays marked as busy until the response is completely written.
        """
        # Placeholder that is never sent, because the connection is closed in that case.
        web_response = web.StreamResponse(status=500)
        self._dispatch_pending = False
        if self._closing:
            return web_response
        request = self._begin(web_request)
        try:
            fault = framing_error(request) or _header_size_error(web_request)
            if fault is None:
                response = await self._handler()(request)
            else:
                request.keep_alive = False
                text = f"{fault[1]}\n".encode()
                response = Response(fault[0], [("Content-Type", "text/plain")], text)
            if isinstance(response, WebSocketUpgrade):
                self._upgraded = True
                web_response = await response.run(web_request)
            else:
                web_response = await self._respond(web_request, request, response)
        except (Exception, asyncio.CancelledError) as error:
            report_failure(request, error)
            self.abort()
        finally:
            self._clear_request()
        self._between_requests = True
        if self._client_finished and not self._closing:
            self.close()
        elif not self._closing:
            self._arm(limits.IDLE_TIMEOUT_S if web_response.keep_alive else limits.BODY_TIMEOUT_S)
        return web_response

    def _begin(self, web_request: web.BaseRequest) -> Request:
        headers: dict[bytes, bytes] = {}
        for raw_name, value in web_request.raw_headers:
            name = raw_name.lower()
            headers[name] = headers[name] + b"," + value if name in headers else value
        target = (
            web_request.raw_path
            if web_request.raw_path.startswith("/")
            else web_request.rel_url.raw_path_qs
        )
        path, _, query = target.partition("?")
        request = Request(web_request.method, path if path.startswith("/") else "/", query, headers)
        request.version = "{}.{}".format(*web_request.version)
        chunked = b"transfer-encoding" in headers
        # Close after an upgrade offer, because aiohttp drops data that follows an unknown upgrade.
        # Also close after a chunked body, because aiohttp turns its last trailer into a header of
        # the next request. Behind a proxy, that request may be another client's.
        request.keep_alive = web_request.keep_alive and b"upgrade" not in headers and not chunked
        self._set_peer(request)
        is_sized = not chunked and framing_error(request) is None
        request.body = Body(self, web_request.content_length or 0 if is_sized else None)
        content = web_request.content
        if content.at_eof():
            request.body.finish()
        expects = headers.get(b"expect", b"").lower() == b"100-continue"
        self._expects_continue = expects and not content.total_bytes and not content.is_eof()
        consumed = len(target) + _header_bytes(web_request) + content.total_bytes + limits.KIB
        self._buffered_bytes = max(0, self._buffered_bytes - consumed)
        self._task, self._current_request, self._waiting = asyncio.current_task(), request, False
        self._body_start = self._fed_at = self._loop.time()
        self._body_bytes = 0
        self._disarm()
        if self._ended:
            self._note_half_close()
        return request

    async def _respond(
        self, web_request: web.BaseRequest, request: Request, response: Response
    ) -> web.StreamResponse:
        """Write a response, propagating any error from its body iterator.

        Raises:
            ConnectionError: The client has disconnected.
        """
        body, size = response.body, response.length
        headers = [*response.headers, ("Server", "Ringstack")]
        if isinstance(body, bytes) and size is None:
            size = len(body)
        if isinstance(body, bytes) and len(body) > limits.MIB:
            body = _slices(body)
        if size is not None and response.status not in BODYLESS:
            headers.append(("Content-Length", str(size)))
        if isinstance(body, bytes):
            web_response: web.StreamResponse = web.Response(
                status=response.status, headers=headers, body=body
            )
        else:
            web_response = web.StreamResponse(status=response.status, headers=headers)
        if self._is_last(web_request, request) or (size is None and request.version == "1.0"):
            web_response.headers["Connection"] = "close"
            web_response.force_close()
        try:
            with contextlib.suppress(ConnectionError):  # The next write raises it again.
                await web_response.prepare(web_request)
            if not (
                isinstance(body, bytes) or response.status in BODYLESS or request.method == "HEAD"
            ):
                await self._stream(body, web_response, size)
        finally:
            await close_body(body)
        await web_response.write_eof()
        # aiohttp does not drain after a short stream, and a client can pipeline any number of them.
        await web_request.writer.drain()
        return web_response

    @property
    def _client_finished(self) -> bool:
        """True if the client has half-closed and none of its requests is queued."""
        follows = self._queued and (self._content is None or self._content.is_eof())
        return self._ended and not follows and not self._dispatch_pending

    def _is_last(self, web_request: web.BaseRequest, request: Request) -> bool:
        """Return True if the connection must close after this response.

        That is the case if either side requests it, or if the unread body is too large to drain.
        """
        if self._client_finished or self._server.draining or not request.keep_alive:
            return True
        is_large = (request.body.length or 0) > limits.BODY_DRAIN_BYTES_MAX
        return not web_request.content.is_eof() and (self._expects_continue or is_large)

    async def _stream(
        self, body: AsyncIterator[bytes], web_response: web.StreamResponse, size: int | None
    ) -> None:
        """Stream a response body.

        For a mutating request, the iterator is exhausted even if the client has disconnected,
        because producing the response may perform the change.
        """
        sent = 0
        async for chunk in body:
            sent += len(chunk)
            try:
                await web_response.write(chunk)
            except ConnectionError:
                if not self._is_mutating:
                    raise
        if size is not None and sent != size:
            log.error("a response body ended after %d of %d bytes", sent, size)
            self.abort()


def _header_bytes(web_request: web.BaseRequest) -> int:
    return sum(len(name) + len(value) + 4 for name, value in web_request.raw_headers)


def _header_size_error(web_request: web.BaseRequest) -> tuple[int, str] | None:
    """Return status 431 and a message if the headers are too large in total, or else None.

    aiohttp limits only the size of each header and the number of headers.
    """
    is_small = _header_bytes(web_request) <= limits.HEADER_BYTES_MAX
    return None if is_small else (431, "the request headers are too large")


async def _slices(body: bytes) -> AsyncIterator[bytes]:
    """Yield a large body in parts, because aiohttp would copy all of it in one step."""
    for start in range(0, len(body), limits.MIB):
        yield body[start : start + limits.MIB]
        await asyncio.sleep(0)
