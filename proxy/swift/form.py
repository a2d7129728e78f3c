"""Streaming reader for multipart/form-data bodies (RFC 7578).

It buffers only enough data to find the next boundary. Broken framing, a truncated body or an
oversized part head raises Refused("BadForm").
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import NamedTuple

from core.errors import Refused

HEAD_BYTES_MAX = 16 * 1024
TYPE_CHARS_MAX = 1000
BOUNDARY_CHARS_MAX = 200


class Part(NamedTuple):
    """The head of a part, with lower-case names. `filename` is None for a plain field."""

    name: str
    filename: str | None
    headers: dict[str, str]


def bad_form(reason: str) -> Refused:
    """Return the error for a malformed form."""
    return Refused("BadForm", reason)


def parameters(value: str) -> tuple[str, dict[str, str]]:
    """Split a header like `form-data; name="a"` into its value and parameters."""
    main, _, rest = value.partition(";")
    params: dict[str, str] = {}
    while rest:
        name, equals, rest = rest.partition("=")
        rest = rest.lstrip()
        if not equals:
            break
        if rest.startswith('"'):
            text, rest = _quoted(rest)
            _, _, rest = rest.partition(";")
        else:
            text, _, rest = rest.partition(";")
        params[name.strip().lower()] = text.strip() if not text.startswith(" ") else text
    return main.strip().lower(), params


def _quoted(text: str) -> tuple[str, str]:
    """Return a quoted string's content and the rest. Browsers escape quotes as `%22`."""
    chars: list[str] = []
    index = 1
    while index < len(text) and text[index] != '"':
        if text[index] == "\\" and text[index + 1 : index + 2] in {'"', "\\"}:
            index += 1
        chars.append(text[index])
        index += 1
    return "".join(chars), text[index + 1 :]


def boundary_of(content_type: str) -> str | None:
    """Return a multipart/form-data Content-Type's boundary, or None for other types."""
    main, params = parameters(content_type[:TYPE_CHARS_MAX])
    boundary = params.get("boundary", "")
    usable = 0 < len(boundary) <= BOUNDARY_CHARS_MAX and boundary.isascii()
    return boundary if main == "multipart/form-data" and usable else None


class FormReader:
    """Sequential reader of a form's parts. Each body is read or skipped before the next part."""

    def __init__(self, chunks: AsyncIterator[bytes], boundary: str) -> None:
        self._chunks = chunks
        self._delimiter = b"\r\n--" + boundary.encode()
        self._buffer = b"\r\n"
        self._in_body = True  # The preamble is skipped like the body of a part.

    async def next(self) -> Part | None:
        """Return the head of the next part, or None after the last."""
        async for _ in self.body():
            pass
        while len(self._buffer) < 2:
            await self._read_more()
        if self._buffer.startswith(b"--"):
            return None
        while (end := self._buffer.find(b"\r\n\r\n")) < 0:
            if len(self._buffer) > HEAD_BYTES_MAX:
                raise bad_form("the headers of a form part are too large")
            await self._read_more()
        head, self._buffer = self._buffer[:end], self._buffer[end + 4 :]
        self._in_body = True
        while len(self._buffer) < len(self._delimiter) - 2:
            await self._read_more()
        if self._buffer.startswith(self._delimiter[2:]):
            self._buffer = (
                b"\r\n" + self._buffer
            )  # An empty body may be written without its line break.
        return _part(head)

    async def body(self) -> AsyncIterator[bytes]:
        """Yield the unread bytes of the current part."""
        keep = len(self._delimiter) - 1
        while self._in_body:
            at = self._buffer.find(self._delimiter)
            if at >= 0:
                chunk, self._buffer = self._buffer[:at], self._buffer[at + len(self._delimiter) :]
                self._in_body = False
            else:
                cut = max(0, len(self._buffer) - keep)
                chunk, self._buffer = self._buffer[:cut], self._buffer[cut:]
                if not chunk:
                    await self._read_more()
            if chunk:
                yield chunk

    async def _read_more(self) -> None:
        chunk = await anext(self._chunks, None)
        if chunk is None:
            raise bad_form("the form is truncated")
        self._buffer += chunk


def _part(head: bytes) -> Part:
    headers: dict[str, str] = {}
    for line in head.decode("utf-8", "replace").split("\r\n"):
        name, colon, value = line.partition(":")
        if colon:
            headers[name.strip().lower()] = value.strip()
    _, params = parameters(headers.get("content-disposition", ""))
    return Part(params.get("name", "").lower(), params.get("filename"), headers)
