"""A minimal incremental HTTP/1.1 response parser for the load generator. Pure.

It consumes bytes as they arrive and yields the status, the raw headers and the body in chunks. It
supports the framings of RFC 9112 section 6.3: no body (1xx, 204, 304, responses to HEAD), chunked,
Content-Length, and close-delimited.

Bytes after the end of a response are an error, because the client never pipelines requests.
"""

from __future__ import annotations

import re

HEAD_BYTES_MAX = 256 * 1024
LINE_BYTES_MAX = 4096
STATUS_LINE = re.compile(rb"HTTP/1\.[01] ([1-5][0-9][0-9])(?: [^\r\n]*)?\Z")

HEAD, FIXED_LENGTH, CHUNK_SIZE, CHUNK, CHUNK_END, TRAILER, UNTIL_CLOSE, DONE = range(8)


class BadResponse(Exception):
    """The server violated HTTP framing or closed the connection mid-response."""


class ResponseParser:
    """A parser for one response at a time.

    Call `start`, then `feed` until `complete`, and get the body from `pop_chunks`.
    """

    def __init__(self) -> None:
        self.start()

    def start(self, *, bodyless: bool = False) -> None:
        """Reset the parser for the next response. Set `bodyless` for a response to HEAD."""
        self.status = 0
        self.head = b""
        self.length: int | None = None  # The Content-Length, if the response has one.
        self.keep_alive = True
        self.body_bytes = 0
        self._bodyless = bodyless
        self._state = HEAD
        self._buffer = b""
        self._remaining = 0
        self._chunks: list[bytes] = []

    @property
    def complete(self) -> bool:
        """Whether the whole response has been parsed."""
        return self._state == DONE

    @property
    def has_headers(self) -> bool:
        """Whether the status and headers have been parsed."""
        return self._state != HEAD

    @property
    def started(self) -> bool:
        """Whether any part of the response has arrived."""
        return self._state != HEAD or bool(self._buffer)

    def pop_chunks(self) -> list[bytes]:
        """Return the body chunks received since the last call."""
        chunks, self._chunks = self._chunks, []
        return chunks

    def feed(self, data: bytes) -> None:
        """Parse received bytes, or raise BadResponse."""
        while data:
            state = self._state
            if state == FIXED_LENGTH:
                if len(data) > self._remaining:
                    raise BadResponse("bytes follow the end of the response")
                self._remaining -= len(data)
                self._append_body(data)
                if not self._remaining:
                    self._state = DONE
                return
            if state == HEAD:
                data = self._parse_head(data)
            elif state == CHUNK:
                data = self._parse_chunk(data)
            elif state == UNTIL_CLOSE:
                self._append_body(data)
                return
            elif state == DONE:
                raise BadResponse("bytes follow the end of the response")
            else:
                data = self._parse_line(data)

    def eof(self) -> None:
        """Handle the end of the connection. Raise BadResponse if the response is incomplete."""
        self.keep_alive = False
        if self._state == UNTIL_CLOSE:
            self._state = DONE
        elif self._state != DONE:
            raise BadResponse("the server closed the connection in the middle of a response")

    def _append_body(self, data: bytes) -> None:
        self.body_bytes += len(data)
        self._chunks.append(data)

    def _parse_head(self, data: bytes) -> bytes:
        if self._buffer:
            data, self._buffer = self._buffer + data, b""
        end = data.find(b"\r\n\r\n")
        if end < 0 or end > HEAD_BYTES_MAX:
            if len(data) > HEAD_BYTES_MAX:
                raise BadResponse("the response headers are too long")
            self._buffer = data
            return b""
        self._read_head(data[:end])
        return data[end + 4 :]

    def _read_head(self, head: bytes) -> None:
        first = head.find(b"\r\n")
        match = STATUS_LINE.match(head if first < 0 else head[:first])
        if match is None:
            raise BadResponse(f"not a status line: {head[:80]!r}")
        status = int(match[1])
        if status < 200:
            return  # An interim response; the final one follows.
        self.status = status
        self.head = head
        lower = head.lower()
        if b"\r\nconnection: close" in lower or head.startswith(b"HTTP/1.0"):
            self.keep_alive = False
        length = _field(lower, b"\r\ncontent-length:")
        if length is not None:
            if not length.isdigit() or len(length) > 18:
                raise BadResponse("Content-Length is not a number")
            self.length = int(length)
        if self._bodyless or status in {204, 304}:
            self._state = DONE
        elif (encoding := _field(lower, b"\r\ntransfer-encoding:")) is not None:
            if encoding != b"chunked" or length is not None:
                raise BadResponse("ambiguous framing")
            self._state = CHUNK_SIZE
        elif length is None:
            self._state = UNTIL_CLOSE
        else:
            self._remaining = self.length or 0
            self._state = FIXED_LENGTH if self._remaining else DONE

    def _parse_chunk(self, data: bytes) -> bytes:
        piece = data[: self._remaining]
        self._remaining -= len(piece)
        self._append_body(piece)
        if not self._remaining:
            self._state = CHUNK_END
        return data[len(piece) :]

    def _parse_line(self, data: bytes) -> bytes:
        data = self._buffer + data
        end = data.find(b"\r\n")
        if end < 0 or end > LINE_BYTES_MAX:
            if len(data) > LINE_BYTES_MAX:
                raise BadResponse("a chunk's size line is too long")
            self._buffer = data
            return b""
        self._buffer = b""
        self._read_line(data[:end])
        return data[end + 2 :]

    def _read_line(self, line: bytes) -> None:
        if self._state == CHUNK_END:
            if line:
                raise BadResponse("a chunk is longer than its declared size")
            self._state = CHUNK_SIZE
        elif self._state == CHUNK_SIZE:
            digits = line.partition(b";")[0].strip()
            if not digits or len(digits) > 15 or digits.translate(None, b"0123456789abcdefABCDEF"):
                raise BadResponse("a chunk's size is not a number")
            self._remaining = int(digits, 16)
            self._state = CHUNK if self._remaining else TRAILER
        elif not line:
            self._state = DONE


def _field(lower: bytes, name: bytes) -> bytes | None:
    """Return a header's value from a lower-cased header block, or None.

    `name` includes the leading line break and the colon.
    """
    start = lower.find(name)
    if start < 0:
        return None
    start += len(name)
    end = lower.find(b"\r\n", start)
    return (lower[start:] if end < 0 else lower[start:end]).strip()


def header_fields(head: bytes) -> dict[str, str]:
    """Return the headers by lower-case name, joining repeated ones with commas."""
    fields: dict[str, str] = {}
    for line in head.split(b"\r\n")[1:]:
        raw_name, _, raw_value = line.partition(b":")
        name = raw_name.decode("latin-1").strip().lower()
        value = raw_value.decode("utf-8", "replace").strip()
        fields[name] = f"{fields[name]}, {value}" if name in fields else value
    return fields
