"""Encoding of log entries. Pure.

An entry holds the points that were written together and the metrics deleted before them.

The format is described in docs/reference/formats/points.md. Each entry ends with its own checksum.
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
from ringstack.services.telemetry.contract import Batch, Incoming
from ringstack.services.telemetry.points import END_NS

MAGIC = b"RSME"
# Magic, counts of deleted metrics, metrics and points, time in µs, and nonce.
HEADER = struct.Struct("<4sIIIQ8s")
CHECKSUM = struct.Struct("<Q")
KEY_BYTES = 16
NUMBER_BYTES = 8
METRIC_BYTES = 2 * NUMBER_BYTES  # Retention and point count.
POINT_BYTES = 2 * NUMBER_BYTES
KEEP_S_MAX = 1 << 40
COMPRESSION_LEVEL = 1  # Low zlib level, because an entry lives only for hours.

assert sys.byteorder == "little"  # Columns are written in native byte order.
_ID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")


class MetricPoints(NamedTuple):
    """The points of one metric in arrival order, with their retention in seconds."""

    key: bytes
    keep_s: int
    timestamps: array[int]
    values: array[float]


class Entry(NamedTuple):
    """One log entry.

    The `deleted` metrics lose all points from before this entry. `time_us` is the write time in
    microseconds since 1970.
    """

    time_us: int
    deleted: tuple[bytes, ...]
    written: tuple[MetricPoints, ...]


def key_of(metric_id: str) -> bytes:
    """Convert a metric ID to a 16-byte key with the same sort order.

    Raises:
        Refused: "BadMetric" if the ID is not a lower-case UUID.
    """
    if not _ID.fullmatch(metric_id):
        raise Refused("BadMetric", "a metric ID must be a lower-case UUID")
    return bytes.fromhex(metric_id.replace("-", ""))


def id_of(key: bytes) -> str:
    """Convert a metric key back to its UUID."""
    text = key.hex()
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"


def metric_points_of(batch: Batch) -> list[MetricPoints]:
    """Convert a batch to arrays, omitting metrics that have no points.

    Raises:
        Refused: "BadMetric" for an invalid ID, or "BadPoints" for invalid points.
    """
    return [
        _metric_points(key_of(metric_id), incoming)
        for metric_id, incoming in batch.items()
        if incoming.timestamps or incoming.values
    ]


def _metric_points(key: bytes, incoming: Incoming) -> MetricPoints:
    if len(incoming.timestamps) != len(incoming.values):
        raise Refused("BadPoints", "there must be one value for each timestamp")
    if incoming.keep_s < 0:
        raise Refused("BadPoints", "the retention period cannot be negative")
    try:
        timestamps, values = array("q", incoming.timestamps), array("d", incoming.values)
    except (OverflowError, TypeError):
        raise Refused(
            "BadPoints", "timestamps must be 64-bit integers and values must be numbers"
        ) from None
    if END_NS in timestamps:
        raise Refused("BadPoints", "a timestamp is out of range")
    return MetricPoints(key, min(incoming.keep_s, KEEP_S_MAX), timestamps, values)


def encode(entry: Entry, nonce: bytes) -> bytes:
    """Encode an entry. The 8-byte `nonce` distinguishes entries with equal content."""
    written = entry.written
    counts = [len(metric.timestamps) for metric in written]
    columns = (
        *entry.deleted,
        *(metric.key for metric in written),
        array("q", [metric.keep_s for metric in written]).tobytes(),
        array("q", counts).tobytes(),
        *(metric.timestamps.tobytes() for metric in written),
        *(metric.values.tobytes() for metric in written),
    )
    sizes = len(entry.deleted), len(written), sum(counts)
    header = HEADER.pack(MAGIC, *sizes, entry.time_us, nonce)
    body = header + zlib.compress(b"".join(columns), COMPRESSION_LEVEL)
    return body + CHECKSUM.pack(xxhash.xxh3_64_intdigest(body))


def decode(data: bytes | memoryview, name: str) -> Entry:
    """Decode the entry that is stored under `name`.

    Raises:
        Corrupt: The entry is damaged.
        Unavailable: A newer release wrote the entry.
    """
    raw = bytes(data)
    body, end = raw[: -CHECKSUM.size], raw[-CHECKSUM.size :]
    if len(body) < HEADER.size or CHECKSUM.pack(xxhash.xxh3_64_intdigest(body)) != end:
        raise Corrupt("BadEntry", f"{name} is damaged")
    magic, deleted_count, metrics, points, time_us, _ = HEADER.unpack_from(body)
    if magic != MAGIC:
        # Treating the entry as damaged would discard its points.
        raise Unavailable(
            "NewerEntry", f"{name} was written by a newer release: reinstall that release"
        )
    inconsistent = Corrupt("BadEntry", f"the columns of {name} do not match its header")
    try:
        columns = memoryview(zlib.decompress(body[HEADER.size :]))
    except zlib.error:
        raise inconsistent from None
    ends = (KEY_BYTES * (deleted_count + metrics), METRIC_BYTES * metrics, POINT_BYTES * points)
    if len(columns) != sum(ends):
        raise inconsistent
    keys = [bytes(columns[at : at + KEY_BYTES]) for at in range(0, ends[0], KEY_BYTES)]
    numbers = columns[ends[0] :]
    retentions, counts = _halves(numbers[: ends[1]])
    if sum(counts.cast("q")) != points or min(counts.cast("q"), default=0) < 0:
        raise inconsistent
    timestamps, values = _halves(numbers[ends[1] : ends[1] + ends[2]])
    written = _split_by_metric(
        keys[deleted_count:], retentions.cast("q"), counts.cast("q"), timestamps, values
    )
    return Entry(time_us, tuple(keys[:deleted_count]), tuple(written))


def _halves(columns: memoryview) -> tuple[memoryview, memoryview]:
    """Split a buffer into two columns of equal length."""
    middle = len(columns) // 2
    return columns[:middle], columns[middle:]


def _split_by_metric(
    keys: Sequence[bytes],
    retentions: Sequence[int],
    counts: Sequence[int],
    timestamps: memoryview,
    values: memoryview,
) -> Iterator[MetricPoints]:
    """Split concatenated columns into the points of each metric."""
    at = 0
    for key, keep_s, count in zip(keys, retentions, counts, strict=True):
        end = at + NUMBER_BYTES * count
        yield MetricPoints(
            key,
            keep_s,
            array("q", timestamps[at:end].tobytes()),
            array("d", values[at:end].tobytes()),
        )
        at = end
