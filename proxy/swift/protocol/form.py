"""Streaming reader for multipart/form-data bodies (RFC 7578).

It buffers only enough data to find the next boundary. Broken framing, a truncated body or an
oversized part head raises Refused("BadForm").
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator

from core.http.multipart_form import End, Event, FormEvents, Part, bad_form, form_boundary

HEAD_BYTES_MAX = 16 * 1024
TYPE_CHARS_MAX = 1000
BOUNDARY_CHARS_MAX = 200


def boundary_of(content_type: str) -> str | None:
    """Return a multipart/form-data Content-Type's boundary, or None for other types."""
    boundary = form_boundary(content_type[:TYPE_CHARS_MAX], BOUNDARY_CHARS_MAX)
    return boundary.decode() if boundary is not None and boundary.isascii() else None


class FormReader:
    """Sequential reader of a form's parts. Each body is read or skipped before the next part."""

    def __init__(self, chunks: AsyncIterator[bytes], boundary: str) -> None:
        self._chunks = chunks
        self._parser = FormEvents(boundary.encode(), HEAD_BYTES_MAX)
        self._events: Iterator[Event] = iter(())
        self._in_body = False

    async def next(self) -> Part | None:
        """Return the head of the next part, or None after the last."""
        while (event := await self._next_event()) is not End.FORM:
            if isinstance(event, Part):
                self._in_body = True
                return event
        return None

    async def body(self) -> AsyncIterator[bytes]:
        """Yield the unread bytes of the current part."""
        while self._in_body:
            event = await self._next_event()
            if isinstance(event, bytes):
                yield event
            else:
                self._in_body = False

    async def _next_event(self) -> Event:
        while (event := next(self._events, None)) is None:
            chunk = await anext(self._chunks, None)
            if chunk is None:
                raise bad_form("the form is truncated")
            self._events = self._parser.feed(chunk)
        return event
