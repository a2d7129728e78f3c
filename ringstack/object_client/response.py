"""Incremental parsing of HTTP/1.1 responses for the load generator, with httptools. Pure.

Bytes after the end of a response are an error, because the client never pipelines requests.
"""

from __future__ import annotations

import httptools

HEAD_BYTES_MAX = 256 * 1024


class BadResponse(Exception):
    """The server violated HTTP framing or closed the connection mid-response."""


class ResponseParser:
    """A parser for one response at a time.

    Call `start`, then `feed` until `complete`, and get the body from `pop_chunks`.
    """

    def __init__(self) -> None:
        self._parser = httptools.HttpResponseParser(self)
        self._reusable = True
        self.start()

    def start(self, *, bodyless: bool = False) -> None:
        """Reset the parser for the next response. Set `bodyless` for a response to HEAD."""
        if not self._reusable:  # After a response to HEAD, httptools still expects the body.
            self._parser, self._reusable = httptools.HttpResponseParser(self), True
        self.status = 0
        self.head = b""
        self.length: int | None = None  # The Content-Length, if the response has one.
        self.keep_alive = True
        self.body_bytes = 0
        self.started = self.has_headers = self.complete = False
        self._bodyless = bodyless
        self._until_close = False
        self._framing_bytes = 0  # Received since the last piece of the body.
        self._reason = b""
        self._headers: list[tuple[bytes, bytes]] = []
        self._chunks: list[bytes] = []

    def pop_chunks(self) -> list[bytes]:
        """Return the body chunks received since the last call."""
        chunks, self._chunks = self._chunks, []
        return chunks

    def feed(self, data: bytes) -> None:
        """Parse received bytes, or raise BadResponse."""
        if not data:
            return
        self._reject_if_complete()
        self.started = True
        self._framing_bytes += len(data)
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            # The context is the BadResponse that a callback raised, if any.
            cause = error.__context__ if isinstance(error.__context__, BadResponse) else error
            raise BadResponse(str(cause)) from None
        if self._framing_bytes > HEAD_BYTES_MAX:
            raise BadResponse("the response headers are too long")

    def eof(self) -> None:
        """Handle the end of the connection. Raise BadResponse if the response is incomplete."""
        self.keep_alive = False
        self.complete |= self._until_close
        if not self.complete:
            raise BadResponse("the server closed the connection in the middle of a response")

    def _reject_if_complete(self) -> None:
        if self.complete:
            raise BadResponse("bytes follow the end of the response")

    # -- Callbacks of httptools -------------------------------------------------------------------

    def on_message_begin(self) -> None:
        self._reject_if_complete()
        self._reason, self._headers, self._reusable = b"", [], False

    def on_status(self, reason: bytes) -> None:
        self._reason += reason

    def on_header(self, name: bytes, value: bytes) -> None:
        if not self.has_headers:  # Trailers are ignored.
            self._headers.append((name, value))

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        if status < 200:
            return  # An interim response; the final one follows.
        version = self._parser.get_http_version().encode()
        status_line = b"HTTP/%s %d %s" % (version, status, self._reason)
        self.head = b"\r\n".join([status_line, *map(b": ".join, self._headers)])
        self.status, self.has_headers = status, True
        self.keep_alive = self._parser.should_keep_alive()
        fields = {name.lower(): value for name, value in self._headers}
        if b"content-length" in fields:
            self.length = int(fields[b"content-length"])
        encoding = fields.get(b"transfer-encoding")
        if self._bodyless:
            self.complete = True
        elif encoding is None:
            self._until_close = self.length is None
        elif encoding.strip().lower() != b"chunked":
            raise BadResponse("ambiguous framing")

    def on_body(self, data: bytes) -> None:
        self._reject_if_complete()
        self._framing_bytes = 0
        self.body_bytes += len(data)
        self._chunks.append(data)

    def on_message_complete(self) -> None:
        self.complete = self._reusable = self.has_headers


def header_fields(head: bytes) -> dict[str, str]:
    """Return the headers by lower-case name, joining repeated ones with commas."""
    fields: dict[str, str] = {}
    for line in head.split(b"\r\n")[1:]:
        raw_name, _, raw_value = line.partition(b":")
        name = raw_name.decode("latin-1").strip().lower()
        value = raw_value.decode("utf-8", "replace").strip()
        fields[name] = f"{fields[name]}, {value}" if name in fields else value
    return fields
