"""Entries of the log: what was written together, and which metrics were forgotten before that. Pure.

Format: docs/reference/formats/points.md. An entry ends with a checksum of itself.
"""

from __future__ import annotations

import re
import struct
import sys
import zlib
from array import array
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import xxhash

from core.errors import Corrupt, Refused, Unavailable
from meterd.contract import Batch, Incoming
from meterd.points import END_NS

MAGIC = b"RSME"
HEADER = struct.Struct("<4sIIIQ8s")  # magic, forgotten, metrics, points, time in µs, nonce
SUM = struct.Struct("<Q")
KEY_BYTES = 16
NUMBER_BYTES = 8
METRIC_BYTES = 2 * NUMBER_BYTES  # how long it is kept, and how many points there are
POINT_BYTES = 2 * NUMBER_BYTES
KEEP_S_MAX = 1 << 40
LEVEL = 1  # of zlib: an entry lives for hours

assert sys.byteorder == "little"  # columns are written as they are in memory
_ID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")


class Arrived(NamedTuple):
    """Points of one metric in the order in which they came, in seconds to keep them."""

    key: bytes
    keep_s: int
    timestamps: array[int]
    values: array[float]


class Entry(NamedTuple):
    """`forgotten` metrics lose what they had before this entry. `time_us`: when it was written, since 1970."""

    time_us: int
    forgotten: tuple[bytes, ...]
    arrived: tuple[Arrived, ...]


def key_of(metric_id: str) -> bytes:
    """16 bytes, which sort as the ids do. Raises Refused("BadMetric")."""
    if not _ID.fullmatch(metric_id):
        raise Refused("BadMetric", "the id of a metric is a UUID in lower case")
    return bytes.fromhex(metric_id.replace("-", ""))


def id_of(key: bytes) -> str:
    """The UUID again."""
    text = key.hex()
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"


def arrived_of(batch: Batch) -> list[Arrived]:
    """A batch in arrays, without metrics that have no points. Raises Refused("BadMetric" | "BadPoints")."""
    return [
        _arrived(key_of(metric_id), incoming)
        for metric_id, incoming in batch.items()
        if incoming.timestamps or incoming.values
    ]


def _arrived(key: bytes, incoming: Incoming) -> Arrived:
    if len(incoming.timestamps) != len(incoming.values):
        raise Refused("BadPoints", "there is one value for each timestamp")
    if incoming.keep_s < 0:
        raise Refused("BadPoints", "points cannot be kept for less than no time")
    try:
        timestamps, values = array("q", incoming.timestamps), array("d", incoming.values)
    except (OverflowError, TypeError):
        raise Refused("BadPoints", "timestamps are 64-bit integers, values are numbers") from None
    if END_NS in timestamps:
        raise Refused("BadPoints", "a timestamp is out of range")
    return Arrived(key, min(incoming.keep_s, KEEP_S_MAX), timestamps, values)


def encode(entry: Entry, nonce: bytes) -> bytes:
    """An entry as it is stored; `nonce` (8 bytes) tells it from others with the same content."""
    arrived = entry.arrived
    counts = [len(one.timestamps) for one in arrived]
    columns = (
        *entry.forgotten,
        *(one.key for one in arrived),
        array("q", [one.keep_s for one in arrived]).tobytes(),
        array("q", counts).tobytes(),
        *(one.timestamps.tobytes() for one in arrived),
        *(one.values.tobytes() for one in arrived),
    )
    sizes = len(entry.forgotten), len(arrived), sum(counts)
    header = HEADER.pack(MAGIC, *sizes, entry.time_us, nonce)
    body = header + zlib.compress(b"".join(columns), LEVEL)
    return body + SUM.pack(xxhash.xxh3_64_intdigest(body))


def decode(data: bytes | memoryview, name: str) -> Entry:
    """An entry that was read under a name. Raises Corrupt, which names it, and Unavailable for one of a newer release."""
    raw = bytes(data)
    body, end = raw[: -SUM.size], raw[-SUM.size :]
    if len(body) < HEADER.size or SUM.pack(xxhash.xxh3_64_intdigest(body)) != end:
        raise Corrupt("BadEntry", f"{name} is damaged")
    magic, forgotten, metrics, points, time_us, _ = HEADER.unpack_from(body)
    if magic != MAGIC:
        # to take it for damaged would be to lose what is in it
        raise Unavailable("NewerEntry", f"{name} is of a newer release: install that again")
    columns = memoryview(zlib.decompress(body[HEADER.size :]))
    ends = (KEY_BYTES * (forgotten + metrics), METRIC_BYTES * metrics, POINT_BYTES * points)
    keys = [bytes(columns[at : at + KEY_BYTES]) for at in range(0, ends[0], KEY_BYTES)]
    numbers = columns[ends[0] :]
    keeps, counts = _halves(numbers[: ends[1]])
    timestamps, values = _halves(numbers[ends[1] : ends[1] + ends[2]])
    arrived = _cut(keys[forgotten:], keeps.cast("q"), counts.cast("q"), timestamps, values)
    return Entry(time_us, tuple(keys[:forgotten]), tuple(arrived))


def _halves(columns: memoryview) -> tuple[memoryview, memoryview]:
    """Two columns of the same length."""
    middle = len(columns) // 2
    return columns[:middle], columns[middle:]


def _cut(
    keys: Sequence[bytes],
    keeps: Sequence[int],
    counts: Sequence[int],
    timestamps: memoryview,
    values: memoryview,
) -> Iterator[Arrived]:
    """Joined columns, metric by metric."""
    at = 0
    for key, keep_s, count in zip(keys, keeps, counts, strict=True):
        end = at + NUMBER_BYTES * count
        yield Arrived(
            key,
            keep_s,
            array("q", timestamps[at:end].tobytes()),
            array("d", values[at:end].tobytes()),
        )
        at = end
