"""Parser for the VirtualBox VDI header, version 1.1. Pure.

Undo images, differencing images and images with a parent are rejected.
"""

from __future__ import annotations

from imaged.formats.finding import Finding, read_uint, validate_virtual_size

MAGIC = bytes.fromhex("7f10dabe")
MAGIC_OFFSET = 64
DYNAMIC, STATIC = 1, 2
VERSION = 0x00010001


def parse(head: bytes) -> Finding:
    """Parse a VDI file, whose `head` has MAGIC at MAGIC_OFFSET."""
    problems: list[str] = []
    if read_uint(head, 68, 4, little=True) != VERSION:
        problems.append("its version is not supported")
    if read_uint(head, 76, 4, little=True) not in {DYNAMIC, STATIC}:
        problems.append("it is an undo or differencing image")
    if any(head[424:456]):
        problems.append("it has a parent")
    return Finding(
        "vdi",
        validate_virtual_size(read_uint(head, 368, 8, little=True), problems),
        tuple(problems),
    )
