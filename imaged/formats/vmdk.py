"""Parser for the VMDK sparse header and its embedded descriptor. Pure.

It follows VMware's Virtual Disk Format 5.0. Only self-contained files (monolithicSparse and
streamOptimized) are allowed. A descriptor that names another file is rejected (CVE-2022-47951), as
is a header that points elsewhere for the descriptor.
"""

from __future__ import annotations

import re

from imaged.formats.finding import (
    READ_BYTES_MAX,
    SECTOR,
    Finding,
    Parser,
    ReadRequest,
    read_uint,
    validate_virtual_size,
)

MAGIC, OLD_MAGIC = b"KDMV", b"COWD"
TEXT_DESCRIPTOR = re.compile(rb"\s*#\s*disk\s+descriptorfile", re.IGNORECASE)
TYPES = frozenset({"monolithicsparse", "streamoptimized"})
EXTENT = re.compile(r"^\s*(?:RW|RDONLY|NOACCESS)\b", re.IGNORECASE)
MONOLITHIC_EXTENT = re.compile(r'^\s*RW\s+\d+\s+SPARSE\s+"([^"/\\:]*)"\s*$', re.IGNORECASE)
GD_AT_END = (1 << 64) - 1
# QEMU searches these sectors for a parent, regardless of the offset and length in the header.
DESCRIPTOR_SECTOR, DESCRIPTOR_SECTORS_MIN = 1, 20
NO_PARENT = "ffffffff"


def parse(head: bytes, size: int) -> Parser:
    """Parse a VMDK file that starts with a magic number or is a bare descriptor."""
    if not head.startswith(MAGIC):
        variant = "descriptor" if TEXT_DESCRIPTOR.match(head) else "ESX"
        return Finding("vmdk", None, (f"a VMDK of the {variant} kind consists of other files",))
    problems: list[str] = []
    if read_uint(head, 4, 4, little=True) not in {1, 2, 3}:
        problems.append("its version is not supported")
    sectors = read_uint(head, 12, 8, little=True)
    if not sectors:
        problems.append(
            "its header declares no disk capacity, so its descriptor could reference any file"
        )
    virtual_size = validate_virtual_size(sectors * SECTOR, problems)
    begin, length = read_uint(head, 28, 8, little=True), read_uint(head, 36, 8, little=True)
    if begin != DESCRIPTOR_SECTOR or not 1 <= length <= READ_BYTES_MAX // SECTOR:
        problems.append("its descriptor has an invalid offset or length")
        return Finding("vmdk", virtual_size, tuple(problems))
    text = yield ReadRequest(begin * SECTOR, max(length, DESCRIPTOR_SECTORS_MIN) * SECTOR)
    problems += descriptor_problems(text.partition(b"\0")[0])
    if read_uint(head, 56, 8, little=True) == GD_AT_END:
        footer = yield ReadRequest(max(0, size - 2 * SECTOR), SECTOR)
        if not footer.startswith(MAGIC) or read_uint(footer, 12, 8, little=True) != sectors:
            problems.append("its footer contradicts its header")
    return Finding("vmdk", virtual_size, tuple(problems))


def descriptor_problems(raw: bytes) -> list[str]:
    """Return the reasons to reject a VMDK descriptor."""
    text = raw.decode("latin-1")
    lines = text.splitlines()
    settings = dict(_parse_setting(line) for line in lines if "=" in line)
    kind = settings.get("createtype", "")
    problems = []
    if kind.lower() not in TYPES:
        problems.append(f"a VMDK of the type {kind[:40]!r} is not allowed")
    if (
        settings.get("parentcid", NO_PARENT).lower() != NO_PARENT
        # QEMU honours this hint even inside a comment.
        or "parentfilenamehint" in text.lower()
    ):
        problems.append("it has a parent")
    extents = [line for line in lines if EXTENT.match(line)]
    if len(extents) != 1 or MONOLITHIC_EXTENT.match(extents[0]) is None:
        problems.append("its extents reference other files")
    return problems


def _parse_setting(line: str) -> tuple[str, str]:
    """Split a `name = "value"` line, with optional quotes.

    The input is untrusted, and a regular expression could backtrack for hours on it.
    """
    name, _, value = line.partition("=")
    return name.strip().lower(), value.strip().removeprefix('"').removesuffix('"')
