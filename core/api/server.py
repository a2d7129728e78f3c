"""The server of the control plane: aiohttp, with the promises of `core.http.listener`.

aiohttp parses and frames, keeps connections and speaks WebSockets. Handlers get the `Request` and give the `Response` that they also
get and give when the console or a stack asks them within the process. Bodies are never decompressed.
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
    BARREN_BYTES_MAX,
    BODYLESS,
    CONTINUE,
    Connection,
    Listener,
    ascii_request_line,
    close_body,
    fault_of_framing,
    refusal,
    report_failure,
)
from core.http.message import Body, Request, Response
from core.http.websocket import WebSocketUpgrade

log = logging.getLogger("ringstack.api_server")
# What strangers send that is no HTTP is answered 400. In the log it would be a traceback each time, with a header's value in it.
log.addFilter(lambda record: not isinstance((record.exc_info or (0, 0))[1], HttpProcessingError))

READ_BYTES = 64 * limits.KIB  # aiohttp reads on until twice as much of a body waits


class ApiServer(Listener):
    """Serves `handler` with aiohttp."""

    def _connection(self) -> ApiConnection:
        return ApiConnection(self)


class ApiConnection(Connection):
    """Stands between a socket and aiohttp's protocol, which neither limits connections nor minds a slow client or half a close."""

    def __init__(self, server: ApiServer) -> None:
        super().__init__(server)
        self._protocol = web.Server(
            self._serve,
            request_factory=self._next,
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
        self._content: StreamReader | None = None  # of the last request that aiohttp took up
        self._turns: asyncio.Task[None] | None = None  # aiohttp's, from one request to the next
        self._handing_over = False  # that request has not reached `_serve` yet
        self._waiting = False  # a handler waits for more of it
        self._fed_at = 0.0  # loop time since when none waits: that time is not the client's
        self._continue_wanted = False
        self._between = True  # the next byte begins a request
        self._held_bytes = 0  # that aiohttp has got of requests which are not begun
        self._switched = False  # to a WebSocket

    # -- transport callbacks -------------------------------------------------------------------

    def _take(self, data: bytes) -> None:
        assert self._transport is not None
        if not self._protocol.connected:  # only now it is known whether there is TLS below
            self._protocol.connection_made(self._transport)
        content = self._content
        all_came = (content is None or content.is_eof()) and not self._queued
        if self._between and all_came and not self.busy:
            self._between = False
            self._arm(limits.HEADER_TIMEOUT_S)
            data = ascii_request_line(data)
        before = 0 if content is None else content.total_bytes
        self._protocol.data_received(data)
        if self._switched or (content is not None and content.total_bytes > before):
            self._held_bytes = 0
        else:
            self._held_bytes += len(data)
        if self._held_bytes > BARREN_BYTES_MAX:
            if not self.busy:
                self._transport.write(refusal(431, "the request headers are too large"))
            self.close()
        self._pass_body()

    def eof_received(self) -> bool:
        """Half-close: a complete request is still answered, also one that aiohttp has not handed over yet."""
        self._ended = True
        self._pass_body()
        if self._asks_no_more and not self.busy:
            self.close()
        return not self._switched

    def connection_lost(self, exc: Exception | None) -> None:
        """Tell aiohttp, after the body has got what came of it."""
        self._lost = self._waiting = True
        self._pass_body()
        self._protocol.connection_lost(exc)
        turns, self._turns = self._turns, None
        if turns is not None and not self.busy:
            turns.cancel()  # or it waits on for the rest of a refused body, and nobody counts it
        super().connection_lost(exc)

    def pause_writing(self) -> None:
        """The client reads slower than we write."""
        self._arm(limits.BODY_TIMEOUT_S)
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        """The client caught up."""
        if self.busy:
            self._disarm()
        self._protocol.resume_writing()

    # -- body flow -----------------------------------------------------------------------------

    def want_body(self) -> None:
        """The handler waits: send `100 Continue` if the client waits for that, and fetch what there is."""
        assert self._transport is not None
        if self._continue_wanted and not self._closing:
            self._continue_wanted = False
            self._transport.write(CONTINUE)
        if not self._waiting:
            self._waiting = True
            self._body_from += self._loop.time() - self._fed_at
        self._loop.call_soon(self._pass_body)

    def resume_input(self) -> None:
        """Nothing is fetched before the handler waits for it."""

    def _pass_body(self) -> None:
        """From aiohttp's buffer to a handler that waits."""
        if self._at_work is None or self._content is None or not self._waiting:
            return
        body, content = self._at_work.body, self._content
        try:
            # to take some makes the parser go on with what it has put aside
            while data := content.read_nowait():
                self._waiting, self._fed_at = False, self._loop.time()
                body.feed(data)
        except (web.RequestPayloadError, HttpProcessingError, ConnectionError) as error:
            body.fail(f"the body is broken: {error}")
            return
        self._body_bytes = content.total_bytes
        if content.at_eof():
            body.finish()
        elif self._queued:  # as an error, of which the body is not told
            body.fail("the framing of the body is broken")
        elif self._lost or self._ended:
            body.fail("the body ended early")

    def _awaited_body(self) -> Body | None:
        content = self._content
        if self._at_work is None or content is None or content.is_eof() or not self._waiting:
            return None
        return self._at_work.body

    # -- handling ------------------------------------------------------------------------------

    @property
    def _queued(self) -> bool:
        """Aiohttp has parsed more than it has taken up."""
        return bool(self._protocol._messages)  # noqa: SLF001 - nothing public tells

    def _next(
        self,
        message: RawRequestMessage,
        content: StreamReader,
        protocol: web.RequestHandler,
        writer: AbstractStreamWriter,
        task: asyncio.Task[None],
    ) -> web.BaseRequest:
        """Aiohttp takes up a request, some turns before `_serve` gets it. The host of a target is dropped: to decode it can raise."""
        self._content, self._turns, self._handing_over = content, task, True
        if message.url.absolute:
            message = message._replace(url=message.url.relative())
        return web.BaseRequest(message, content, protocol, writer, task, self._loop)

    async def _serve(self, asked: web.BaseRequest) -> web.StreamResponse:
        """Answer whole, so that the connection is busy until all is written; aiohttp finds nothing left to do."""
        answer = web.StreamResponse(status=500)  # never sent: the connection is cut then
        self._handing_over = False
        if self._closing:
            return answer
        request = self._begin(asked)
        try:
            fault = fault_of_framing(request) or _fault_of_size(asked)
            if fault is None:
                response = await self._handler()(request)
            else:
                request.keep_alive = False
                text = f"{fault[1]}\n".encode()
                response = Response(fault[0], [("Content-Type", "text/plain")], text)
            if isinstance(response, WebSocketUpgrade):
                self._switched = True
                answer = await response.run(asked)
            else:
                answer = await self._respond(asked, request, response)
        except (Exception, asyncio.CancelledError) as error:
            report_failure(request, error)
            self.abort()
        finally:
            self._rest()
        self._between = True
        if self._asks_no_more and not self._closing:
            self.close()
        elif not self._closing:
            self._arm(limits.IDLE_TIMEOUT_S if answer.keep_alive else limits.BODY_TIMEOUT_S)
        return answer

    def _begin(self, asked: web.BaseRequest) -> Request:
        headers: dict[bytes, bytes] = {}
        for given, value in asked.raw_headers:
            name = given.lower()
            headers[name] = headers[name] + b"," + value if name in headers else value
        target = asked.raw_path if asked.raw_path.startswith("/") else asked.rel_url.raw_path_qs
        path, _, query = target.partition("?")
        request = Request(asked.method, path if path.startswith("/") else "/", query, headers)
        request.version = "{}.{}".format(*asked.version)
        chunked = b"transfer-encoding" in headers
        # Nothing may follow an offer: aiohttp forgets what came with one that it does not know. Nor chunks: it makes their last
        # trailer a header of the next request, which behind a proxy is somebody else's.
        request.keep_alive = asked.keep_alive and b"upgrade" not in headers and not chunked
        self._introduce(request)
        is_sized = not chunked and fault_of_framing(request) is None
        request.body = Body(self, asked.content_length or 0 if is_sized else None)
        content = asked.content
        if content.at_eof():
            request.body.finish()
        expects = headers.get(b"expect", b"").lower() == b"100-continue"
        self._continue_wanted = expects and not content.total_bytes and not content.is_eof()
        taken = len(target) + _header_bytes(asked) + content.total_bytes + limits.KIB
        self._held_bytes = max(0, self._held_bytes - taken)
        self._task, self._at_work, self._waiting = asyncio.current_task(), request, False
        self._body_from = self._fed_at = self._loop.time()
        self._body_bytes = 0
        self._disarm()
        return request

    async def _respond(
        self, asked: web.BaseRequest, request: Request, response: Response
    ) -> web.StreamResponse:
        """Raises ConnectionError when the client has gone, and what the body raises."""
        body, size = response.body, response.length
        headers = [*response.headers, ("Server", "Ringstack")]
        if isinstance(body, bytes) and size is None:
            size = len(body)
        if size is not None and response.status not in BODYLESS:
            headers.append(("Content-Length", str(size)))
        if isinstance(body, bytes):
            answer: web.StreamResponse = web.Response(
                status=response.status, headers=headers, body=body
            )
        else:
            answer = web.StreamResponse(status=response.status, headers=headers)
        if self._is_last(asked, request) or (size is None and request.version == "1.0"):
            answer.headers["Connection"] = "close"
            answer.force_close()
        try:
            with contextlib.suppress(ConnectionError):  # raised again by the next write
                await answer.prepare(asked)
            if not (
                isinstance(body, bytes) or response.status in BODYLESS or request.method == "HEAD"
            ):
                await self._stream(body, answer, size)
        finally:
            await close_body(body)
        await answer.write_eof()
        await (
            asked.writer.drain()
        )  # aiohttp does not after a short stream, of which any number may be asked for
        return answer

    @property
    def _asks_no_more(self) -> bool:
        """The client has ended, and no request of it waits for its turn."""
        follows = self._queued and (self._content is None or self._content.is_eof())
        return self._ended and not follows and not self._handing_over

    def _is_last(self, asked: web.BaseRequest, request: Request) -> bool:
        """The connection ends with this answer: somebody says so, or more of the body is left than is worth swallowing."""
        if self._asks_no_more or self._server.draining or not request.keep_alive:
            return True
        is_large = (request.body.length or 0) > limits.BODY_DRAIN_BYTES_MAX
        return not asked.content.is_eof() and (self._continue_wanted or is_large)

    async def _stream(
        self, body: AsyncIterator[bytes], answer: web.StreamResponse, size: int | None
    ) -> None:
        """Send an iterator. That of a change is run to its end for nobody: making the answer may be the work."""
        sent = 0
        async for chunk in body:
            sent += len(chunk)
            try:
                await answer.write(chunk)
            except ConnectionError:
                if not self._changes:
                    raise
        if size is not None and sent != size:
            log.error("a response body ended after %d of %d bytes", sent, size)
            self.abort()


def _header_bytes(asked: web.BaseRequest) -> int:
    return sum(len(name) + len(value) + 4 for name, value in asked.raw_headers)


def _fault_of_size(asked: web.BaseRequest) -> tuple[int, str] | None:
    """Aiohttp limits each header, and their number; not their sum."""
    is_small = _header_bytes(asked) <= limits.HEADER_BYTES_MAX
    return None if is_small else (431, "the request headers are too large")
