"""Parser for the qcow2 header, feature bits and header extensions. Pure.

It follows QEMU's docs/interop/qcow2.txt. Backing files and external data files are rejected,
because they make a tool read another file on the host (CVE-2024-32498). Unknown features are also
rejected.
"""

from __future__ import annotations

from imaged.formats.finding import Finding, Parser, ReadRequest, read_uint, validate_virtual_size

MAGIC = b"QFI\xfb"
HEAD_BYTES = 104
CLUSTER_BITS = range(9, 22)
DIRTY, CORRUPT, EXTERNAL_DATA, COMPRESSION, EXTENDED_L2 = (1 << bit for bit in range(5))
KNOWN_FEATURES = DIRTY | CORRUPT | EXTERNAL_DATA | COMPRESSION | EXTENDED_L2
END, DATA_FILE_NAME = 0, 0x44415441
EXTENSION_COUNT_MAX = 64
EXTENSION_AREA_BYTES_MAX = 64 << 10


def parse(head: bytes) -> Parser:
    """Parse a qcow2 file, whose `head` starts with MAGIC."""
    problems: list[str] = []
    version, cluster_bits = read_uint(head, 4, 4), read_uint(head, 20, 4)
    if version not in {2, 3}:
        problems.append(f"qcow2 version {version} is not supported")
    if read_uint(head, 8, 8) or read_uint(head, 16, 4):
        problems.append("it has a backing file")
    if cluster_bits not in CLUSTER_BITS:
        problems.append(f"clusters of 2^{cluster_bits} bytes are not allowed")
    begin = 72
    if version >= 3:
        features = read_uint(head, 72, 8)
        if features & EXTERNAL_DATA:
            problems.append("it has an external data file")
        if features & ~KNOWN_FEATURES:
            problems.append(f"it requires unknown features ({features & ~KNOWN_FEATURES:#x})")
        if features & CORRUPT:
            problems.append("it is marked as corrupt")
        begin = read_uint(head, 100, 4)
    virtual_size = validate_virtual_size(read_uint(head, 24, 8), problems)
    if not HEAD_BYTES - 32 <= begin <= EXTENSION_AREA_BYTES_MAX:
        problems.append("its header length is invalid")
        return Finding("qcow2", virtual_size, tuple(problems))
    area = yield ReadRequest(begin, EXTENSION_AREA_BYTES_MAX)
    problems += _extension_problems(area)
    return Finding("qcow2", virtual_size, tuple(problems))


def _extension_problems(area: bytes) -> list[str]:
    offset = 0
    for _ in range(EXTENSION_COUNT_MAX):
        if offset + 8 > len(area):
            return []
        kind, length = read_uint(area, offset, 4), read_uint(area, offset + 4, 4)
        if kind == END:
            return []
        if kind == DATA_FILE_NAME:
            return ["it references an external data file"]
        offset += 8 + (length + 7) // 8 * 8
    return ["it has too many header extensions"]
