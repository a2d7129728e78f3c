"""Incremental parsing of multipart/form-data (RFC 7578) for form uploads. Pure.

python-multipart finds the boundaries and headers. This module turns its callbacks into events, and
limits the size of everything except the bodies of parts.
"""

from __future__ import annotations

import enum
import logging
from collections.abc import Iterator
from typing import NamedTuple

from python_multipart.exceptions import FormParserError
from python_multipart.multipart import MultipartParser, parse_options_header

from core.errors import Refused

SLICE_BYTES = 16 * 1024  # Limits the input that is parsed before the caller can reject the form.
HEADER_COUNT_MAX = 64

# The library logs a warning for each malformed form, and forms arrive unauthenticated.
logging.getLogger("python_multipart").setLevel(logging.ERROR)


class Part(NamedTuple):
    """The head of a part, with lower-case names. `filename` is None for a plain field."""

    name: str
    filename: str | None
    headers: dict[str, str]


class End(enum.Enum):
    """The end of a part's body, or of the whole form."""

    PART = enum.auto()
    FORM = enum.auto()


Event = Part | bytes | End  # The bytes are a piece of the current part's body.


def bad_form(reason: str) -> Refused:
    """Return the error for a malformed form."""
    return Refused("BadForm", reason)


def parameters(value: str) -> tuple[str, dict[str, str]]:
    """Split a header like `form-data; name="a"` into its lower-case value and its parameters."""
    main, options = parse_options_header(value.encode("utf-8", "replace"))
    return main.decode("utf-8", "replace"), {
        name.decode("utf-8", "replace"): text.decode("utf-8", "replace")
        for name, text in options.items()
    }


def form_boundary(content_type: str, bytes_max: int) -> bytes | None:
    """Return the boundary of a multipart/form-data Content-Type, or None if it has no valid one."""
    main, options = parameters(content_type)
    boundary = options.get("boundary", "").encode()
    usable = 0 < len(boundary) <= bytes_max and b"\r" not in boundary and b"\n" not in boundary
    return boundary if main == "multipart/form-data" and usable else None


class FormEvents:
    """Parser for one form. `head_bytes_max` limits the preamble and the headers of each part."""

    def __init__(self, boundary: bytes, head_bytes_max: int) -> None:
        self._head_bytes_max = head_bytes_max
        self._events: list[Event] = []
        self._name, self._value = bytearray(), bytearray()  # Of the current header.
        self._headers: dict[str, str] = {}
        self._head_bytes = 0
        self._bytes_without_event = 0
        self._parser = MultipartParser(
            boundary,
            {
                "on_header_field": lambda data, start, end: self._name.extend(data[start:end]),
                "on_header_value": lambda data, start, end: self._value.extend(data[start:end]),
                "on_header_end": self._on_header_end,
                "on_headers_finished": self._on_headers_finished,
                "on_part_data": lambda data, start, end: self._events.append(data[start:end]),
                "on_part_end": lambda: self._events.append(End.PART),
                "on_end": lambda: self._events.append(End.FORM),
            },
            max_header_count=HEADER_COUNT_MAX,
            max_header_size=head_bytes_max,
        )

    def feed(self, data: bytes) -> Iterator[Event]:
        """Parse a piece of the body lazily. The caller must stop at `End.FORM`.

        Raises:
            Refused: The form is malformed (BadForm). All earlier events are yielded first.
        """
        for start in range(0, len(data), SLICE_BYTES):
            piece, error = bytes(data[start : start + SLICE_BYTES]), ""
            try:
                self._parser.write(piece)
            except FormParserError as cause:
                error = f"the form is malformed: {cause}"
            events, self._events = self._events, []
            yield from events
            self._bytes_without_event = 0 if events else self._bytes_without_event + len(piece)
            if self._bytes_without_event > self._head_bytes_max:
                error = "the headers of a form part are too large"
            if error:
                raise bad_form(error)

    def _on_header_end(self) -> None:
        self._head_bytes += len(self._name) + len(self._value)
        if self._head_bytes > self._head_bytes_max:
            raise FormParserError("the headers of a part are too large")
        self._headers[self._name.decode().lower()] = self._value.decode("utf-8", "replace").strip()
        self._name.clear()
        self._value.clear()

    def _on_headers_finished(self) -> None:
        headers, self._headers, self._head_bytes = self._headers, {}, 0
        _, options = parameters(headers.get("content-disposition", ""))
        self._events.append(Part(options.get("name", "").lower(), options.get("filename"), headers))
