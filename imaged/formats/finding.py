"""Request and result types for format parsers. Pure.

A parser is a generator that yields `ReadRequest`, receives the bytes (fewer at the end of the file)
and returns a Finding. It requests at most READ_BYTES_MAX at a time.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import NamedTuple

READ_BYTES_MAX = 1 << 20
VIRTUAL_BYTES_MAX = 16 << 40
SECTOR = 512


class ReadRequest(NamedTuple):
    """Byte range that a parser requests."""

    offset: int
    length: int


class Finding(NamedTuple):
    """The result of inspecting an image file: its format, virtual size and safety problems.

    `virtual_size` is in bytes, or None if unknown. If `problems` is not empty, the file must not be
    passed to a tool such as qemu-img.
    """

    format: str
    virtual_size: int | None = None
    problems: tuple[str, ...] = ()


Parser = Generator[ReadRequest, bytes, Finding]


def run(parser: Parser, data: bytes) -> Finding:
    """Run an image format parser, serving its read requests from `data`, and return its result."""
    try:
        request = next(parser)
        while True:
            request = parser.send(data[request.offset : request.offset + request.length])
    except StopIteration as done:
        finding: Finding = done.value
        return finding


def read_uint(data: bytes, offset: int, length: int, *, little: bool = False) -> int:
    """Read an unsigned integer from a header, or 0 if it lies beyond the end."""
    return int.from_bytes(data[offset : offset + length], "little" if little else "big")


def validate_virtual_size(virtual_size: int, problems: list[str]) -> int | None:
    """Return the virtual size, or record a problem and return None if out of range."""
    if 0 <= virtual_size <= VIRTUAL_BYTES_MAX:
        return virtual_size
    problems.append(f"its declared virtual size of {virtual_size} bytes is out of range")
    return None
