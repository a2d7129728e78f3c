"""Parser for the VHD footer, which a dynamic disk also has at its start. Pure.

It follows Microsoft's Virtual Hard Disk Image Format Specification. Differencing disks are rejected
because they refer to a parent.
"""

from __future__ import annotations

from imaged.formats.finding import (
    SECTOR,
    Finding,
    Parser,
    ReadRequest,
    read_uint,
    validate_virtual_size,
)

COOKIE, DYNAMIC_COOKIE = b"conectix", b"cxsparse"
FIXED, DYNAMIC, DIFFERENCING = 2, 3, 4
DYNAMIC_BYTES = 1024


def parse(footer: bytes) -> Parser:
    """Parse a VHD file, given its footer."""
    problems: list[str] = []
    kind = read_uint(footer, 60, 4)
    virtual_size = validate_virtual_size(read_uint(footer, 48, 8), problems)
    if kind == DIFFERENCING:
        problems.append("it is a differencing disk, which has a parent")
    elif kind not in {FIXED, DYNAMIC}:
        problems.append(f"VHD type {kind} is not supported")
    if kind == DYNAMIC:
        header = yield ReadRequest(read_uint(footer, 16, 8) & (1 << 62) - 1, DYNAMIC_BYTES)
        if not header.startswith(DYNAMIC_COOKIE):
            problems.append("its dynamic header is missing")
        elif any(header[576 : 576 + 24 * 8]):
            problems.append("it references a parent disk")
    else:
        yield ReadRequest(0, SECTOR)
    return Finding("vhd", virtual_size, tuple(problems))
