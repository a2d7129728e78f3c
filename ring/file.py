"""Ring file format: one checksummed epoch that can be memory-mapped. Pure.

The layout is in docs/reference/formats/ring.md. Equal epochs encode to equal bytes. Decoding
verifies the checksum and every bound before trusting a field, and raises Corrupt with the file name
on failure. Decoding does not copy: the epoch's tables are views into the input buffer.
"""

from __future__ import annotations

import dataclasses
import operator
import struct
import sys
from array import array
from typing import Any, Literal, NamedTuple

import msgspec
import xxhash

from core.decoding import DECODE_ERRORS
from core.errors import Corrupt, Refused
from ring.draft import convert_device, convert_policy
from ring.epoch import Epoch, Sources
from ring.policy import WIDTH_MAX
from ring.settings import PART_POWER_MAX, Settings

MAGIC = b"RSTKRING"
VERSION = 2
ALIGNMENT = 64
CHECKSUM_BYTES = 16

_HEAD = struct.Struct("<8sHBBHHQQQQ")
_ENTRY = struct.Struct("<HHIQ")  # Width, kind, number of moved replicas, offset.
# Header flags. Releases without support for _UNEVEN reject files that set it.
_JOINT, _ABORTED, _UNEVEN = 1, 2, 4
_TABLE, _SINCE, _SOURCES = range(3)  # Entry kinds.


class _Head(NamedTuple):
    magic: bytes
    version: int
    part_power: int
    index_replicas: int
    entry_count: int
    flags: int
    number: int
    seed: int
    description_bytes: int
    file_bytes: int


class _Description(msgspec.Struct):
    overload: float | None
    policies: tuple[dict[str, Any], ...]
    devices: tuple[dict[str, Any], ...]
    lost: tuple[int, ...] = ()


def encode_epoch(epoch: Epoch) -> bytes:
    """Encode an epoch as a ring file.

    A decoded epoch returns its original bytes, which preserves any fields written by a newer
    release.
    """
    if epoch.encoded is not None:
        return bytes(epoch.encoded)
    description = msgspec.json.encode(
        {
            "overload": epoch.settings.overload,
            "policies": [dataclasses.asdict(policy) for policy in epoch.policies],
            "devices": [dataclasses.asdict(device) for device in epoch.devices],
        }
        | ({"lost": sorted(epoch.lost)} if epoch.lost else {})
    )
    parts = _parts(epoch)
    offset = _aligned(_HEAD.size + _ENTRY.size * len(parts) + len(description))
    entries = b""
    tables: list[bytes] = []
    for (width, kind, count), columns in parts:
        table = b"".join(_little_endian(column) for column in columns)
        entries += _ENTRY.pack(width, kind, count, offset)
        tables.append(table.ljust(_aligned(len(table)), b"\x00"))
        offset += len(tables[-1])
    head = _Head(
        magic=MAGIC,
        version=VERSION,
        part_power=epoch.settings.part_power,
        index_replicas=epoch.settings.index_replicas,
        entry_count=len(parts),
        flags=_JOINT * epoch.joint
        + _ABORTED * epoch.aborted
        + _UNEVEN * (bool(epoch.lost) or any(map(epoch.has_grown, epoch.tables))),
        number=epoch.number,
        seed=epoch.settings.seed,
        description_bytes=len(description),
        file_bytes=offset + CHECKSUM_BYTES,
    )
    preamble = _HEAD.pack(*head) + entries + description
    body = b"".join((preamble.ljust(_aligned(len(preamble)), b"\x00"), *tables))
    return body + xxhash.xxh3_128_digest(body)


_Part = tuple[tuple[int, int, int], tuple[memoryview, ...]]


def _parts(epoch: Epoch) -> list[_Part]:
    """Return the sections after the description as ((width, kind, count), columns)."""
    parts: list[_Part] = [
        ((width, _TABLE, 0), (epoch.tables[width],)) for width in sorted(epoch.tables)
    ]
    parts.append(((epoch.index_replicas, _SINCE, 0), (epoch.since,)))
    for width in sorted(epoch.sources):
        rows = epoch.sources[width]
        parts.append(((width, _SOURCES, len(rows.partitions)), tuple(rows)))
    return parts


def decode_epoch(data: bytes | memoryview, name: str) -> Epoch:
    """Decode a ring file.

    The buffer must stay valid for the lifetime of the epoch.

    Raises:
        Corrupt: "CorruptRing", with the file name, if the data is invalid.
    """
    view = memoryview(data).cast("B")
    try:
        return _decode(view)
    except (ValueError, TypeError, *DECODE_ERRORS, Refused) as error:
        raise Corrupt("CorruptRing", f"{name}: {error}") from error


class _DamageError(ValueError):
    """Internal validation failure, which `decode_epoch` converts to Corrupt."""


def _decode(view: memoryview) -> Epoch:
    _require(len(view) >= _HEAD.size + CHECKSUM_BYTES, f"only {len(view)} bytes")
    head = _Head._make(_HEAD.unpack(view[: _HEAD.size]))
    _require(head.magic == MAGIC, "not a ring file")
    _require(head.version == VERSION, f"unsupported version {head.version}; expected {VERSION}")
    _require(
        head.file_bytes == len(view),
        f"the file has {len(view)} bytes but the header specifies {head.file_bytes}",
    )
    body = view[:-CHECKSUM_BYTES]
    _require(xxhash.xxh3_128_digest(body) == bytes(view[-CHECKSUM_BYTES:]), "checksum mismatch")
    _require(
        head.part_power <= PART_POWER_MAX and head.flags & ~_UNEVEN in {0, _JOINT, _ABORTED},
        "header fields out of range",
    )

    start = _HEAD.size + _ENTRY.size * head.entry_count
    tables_offset = _aligned(start + head.description_bytes)
    _require(tables_offset <= len(body), "the description extends past the end of the file")
    description = msgspec.json.decode(
        view[start : start + head.description_bytes], type=_Description
    )
    devices = tuple(convert_device(fields) for fields in description.devices)
    contents = _Contents(1 << head.part_power, len(devices))
    contents.read(body, head.entry_count, tables_offset)
    _require(contents.since is not None, "the epochs of the partitions are missing")
    epoch = Epoch(
        head.number,
        Settings(head.part_power, head.seed, head.index_replicas, description.overload),
        devices=devices,
        policies=tuple(convert_policy(fields) for fields in description.policies),
        tables=contents.tables,
        since=contents.since,
        sources=contents.sources,
        joint=bool(head.flags & _JOINT),
        aborted=bool(head.flags & _ABORTED),
        lost=frozenset(description.lost),
    )
    epoch.encoded = view
    return epoch


class _Contents:
    """Views of the contiguous sections that follow the description."""

    def __init__(self, part_count: int, device_count: int) -> None:
        self._part_count = part_count
        self._device_count = device_count
        self.tables: dict[int, memoryview] = {}
        self.since: memoryview | None = None
        self.sources: dict[int, Sources] = {}

    def read(self, body: memoryview, entry_count: int, offset: int) -> None:
        """Read all sections from `offset` to the end of the body."""
        for index in range(entry_count):
            entry = body[_HEAD.size + _ENTRY.size * index : _HEAD.size + _ENTRY.size * (index + 1)]
            width, kind, count, part_offset = _ENTRY.unpack(entry)
            _require(0 < width <= WIDTH_MAX, "a table entry is broken")
            _require(part_offset == offset, "tables out of order")
            size = {
                _TABLE: self._part_count * width * 2,
                _SINCE: self._part_count * 4,
                _SOURCES: count * 8,
            }.get(kind, count)  # For kinds added by later releases, `count` is the size.
            _require(kind >= _SOURCES or count == 0, "a table entry is broken")
            _require(
                offset + _aligned(size) <= len(body), "a table extends past the end of the file"
            )
            self._read_section(kind, width, body[offset : offset + size])
            offset += _aligned(size)
        _require(offset == len(body), "unexpected bytes after the last table")

    def _read_section(self, kind: int, width: int, part: memoryview) -> None:
        if kind == _TABLE:
            _require(width not in self.tables, "tables out of order")
            self.tables[width] = _native(part, "H")
            self._check_positions(self.tables[width])
        elif kind == _SINCE:
            _require(self.since is None, "tables out of order")
            self.since = _native(part, "I")
        elif kind == _SOURCES:
            _require(width not in self.sources, "tables out of order")
            count = len(part) // 8
            rows = Sources(
                _native(part[: count * 4], "I"),
                _native(part[count * 4 : count * 6], "H"),
                _native(part[count * 6 :], "H"),
            )
            self._check_sources(width, rows)
            self.sources[width] = rows

    def _check_positions(self, positions: memoryview) -> None:
        _require(
            _are_below(positions, self._device_count), "a table names a device that is not listed"
        )

    def _check_sources(self, width: int, rows: Sources) -> None:
        self._check_positions(rows.positions)
        partitions = rows.partitions.tolist()
        _require(
            all(map(operator.lt, partitions, partitions[1:]))
            and (not partitions or partitions[-1] < self._part_count)
            and _are_below(rows.replicas, width),
            "moved replicas out of range or out of order",
        )


def _are_below(numbers: memoryview, limit: int) -> bool:
    """Return True if all 16-bit `numbers` are below `limit`.

    Every process checks whole tables when it loads a ring, so small limits use byte operations.
    """
    if limit > 256:
        return max(numbers, default=0) < limit
    data = _little_endian(numbers)
    return not (data[1::2].translate(None, b"\0") or data[::2].translate(None, bytes(range(limit))))


def _aligned(size: int) -> int:
    return -(-size // ALIGNMENT) * ALIGNMENT


def _little_endian(column: memoryview) -> bytes:
    if sys.byteorder == "little":
        return column.tobytes()
    swapped = array(column.format, column)
    swapped.byteswap()
    return swapped.tobytes()


def _native(column: memoryview, code: Literal["H", "I"]) -> memoryview:
    """Return a column in native byte order: a view, or a copy on big-endian hosts."""
    if sys.byteorder == "little":
        return column.toreadonly().cast(code)
    swapped = array(code, column.tobytes())
    swapped.byteswap()
    return memoryview(swapped).toreadonly()


def _require(condition: bool, message: str) -> None:  # noqa: FBT001
    if not condition:
        raise _DamageError(message)
