"""Parser for the VHDX region table and metadata table. Pure.

It follows [MS-VHDX]. A disk is rejected if it has a parent or its tables are not at the specified
locations.
"""

from __future__ import annotations

from imaged.formats.finding import Finding, Parser, ReadRequest, read_uint, validate_virtual_size

MAGIC = b"vhdxfile"
REGION_TABLE = 192 << 10
TABLE_BYTES = 64 << 10
ENTRY_COUNT_MAX = 2047
METADATA_REGION = bytes.fromhex("06a27c8b90479a4bb8fe575f050f886e")
FILE_PARAMETERS = bytes.fromhex("3767a1ca36fa434db3b633f0aa44e76b")
DISK_SIZE = bytes.fromhex("2442a52f1bcd7648b2115dbed83bf4b8")
PARENT_LOCATOR = bytes.fromhex("2d5fd3a80bb34d45abf7d3d84834ab0c")
HAS_PARENT = 2
OFFSET_MAX = 1 << 50


def parse() -> Parser:
    """Parse a VHDX file, which starts with MAGIC."""
    problems: list[str] = []
    regions = yield ReadRequest(REGION_TABLE, TABLE_BYTES)
    metadata_offset = _metadata_region_offset(regions)
    if metadata_offset is None:
        return Finding("vhdx", None, ("its metadata region is missing",))
    table = yield ReadRequest(metadata_offset, TABLE_BYTES)
    if not table.startswith(b"metadata"):
        return Finding("vhdx", None, ("its metadata table is missing",))
    items = _metadata_item_offsets(table)
    if PARENT_LOCATOR in items:
        problems.append("it references a parent disk")
    virtual_size = None
    if FILE_PARAMETERS in items:
        flags = yield ReadRequest(metadata_offset + items[FILE_PARAMETERS], 8)
        if read_uint(flags, 4, 4, little=True) & HAS_PARENT:
            problems.append("it has a parent")
    else:
        problems.append("its file parameters are missing")
    if DISK_SIZE in items:
        raw = yield ReadRequest(metadata_offset + items[DISK_SIZE], 8)
        virtual_size = validate_virtual_size(read_uint(raw, 0, 8, little=True), problems)
    return Finding("vhdx", virtual_size, tuple(problems))


def _metadata_region_offset(table: bytes) -> int | None:
    if not table.startswith(b"regi"):
        return None
    for entry in _entries(table, read_uint(table, 8, 4, little=True), begin=16):
        if entry[:16] == METADATA_REGION:
            offset = read_uint(entry, 16, 8, little=True)
            return offset if offset < OFFSET_MAX else None
    return None


def _metadata_item_offsets(table: bytes) -> dict[bytes, int]:
    entries = _entries(table, read_uint(table, 10, 2, little=True), begin=32)
    return {entry[:16]: read_uint(entry, 16, 4, little=True) for entry in entries}


def _entries(table: bytes, count: int, *, begin: int) -> list[bytes]:
    return [
        table[offset : offset + 32]
        for offset in range(begin, begin + 32 * min(count, ENTRY_COUNT_MAX), 32)
        if offset + 32 <= len(table)
    ]
