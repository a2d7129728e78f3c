"""Blocks: immutable objects that store the points of many metrics. Pure.

Each metric has a timestamp column and a value column, and the block ends with an index. The format
is described in docs/reference/formats/points.md. The same points always encode to the same bytes. A
long series is split into consecutive chunks, so that any part can be read separately. Each column
and the index have their own checksum.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, bisect_right
from typing import Any, NamedTuple

import numpy as np
import xxhash
from numpy.typing import NDArray
from pcodec import ChunkConfig, standalone

from core.errors import Corrupt
from core.limits import STRIPE_BYTES
from ringstack.services.telemetry.points import Series
from ringstack.services.telemetry.store.entry import CHECKSUM, KEY_BYTES

BLOCK_BYTES_MAX = STRIPE_BYTES  # One blob, which supports range reads.
CHUNK_POINTS_MAX = 16_384
COMPRESSION_LEVEL = (
    4  # Compression level of pcodec. Level 8 takes five times as long and saves 2 %.
)

MAGIC = b"RSMB"
# Magic, metric count and chunk count. A checksum of the whole index follows.
TRAILER = struct.Struct("<4sII")
METRIC = np.dtype([("keep_s", "<u8"), ("chunks", "<u4"), ("is_reset", "<u4")])
CHUNK = np.dtype(
    [("first", "<i8"), ("last", "<i8"), ("count", "<u4")]
    + [
        (f"{column}_{field}", kind)
        for column in ("time", "value")
        for field, kind in (("at", "<u4"), ("bytes", "<u4"), ("sum", "<u8"))
    ]
)
_CONFIG = ChunkConfig(compression_level=COMPRESSION_LEVEL)


class Column(NamedTuple):
    """Byte range and xxh3-64 checksum of an encoded timestamp or value array in a block."""

    start: int
    length: int
    checksum: int


class Chunk(NamedTuple):
    """Consecutive points of one metric: their time range, count and columns."""

    first: int
    last: int
    points: int
    times: Column
    values: Column


class IndexEntry(NamedTuple):
    """The index entry of a metric.

    If `is_reset` is true, the metric was deleted and its points in older blocks are obsolete.
    """

    keep_s: int
    is_reset: bool
    chunks: list[Chunk]


class Block(NamedTuple):
    """A finished block. `first` and `last` are its lowest and highest metric keys."""

    body: bytes
    index_bytes: int
    first: bytes
    last: bytes
    points: int


class BlockWriter:
    """Builder of blocks from metrics that are added in key order.

    Full blocks accumulate in `finished`.
    """

    def __init__(self, bytes_max: int = BLOCK_BYTES_MAX) -> None:
        self.finished: list[Block] = []
        self._bytes_max = bytes_max
        self._start_block()

    def _start_block(self) -> None:
        self._body = bytearray()
        self._keys: list[bytes] = []
        self._metrics: list[tuple[int, int, bool]] = []
        self._chunks: list[tuple[int, ...]] = []
        # Metrics written together have identical timestamps, so they share a column.
        self._encoded_columns: dict[bytes, tuple[Column, bytes]] = {}

    def add(self, key: bytes, keep_s: int, series: Series, *, is_reset: bool) -> None:
        """Add the points of one metric to the block being built.

        Keys must arrive in ascending order. Repeating the previous key appends later points to that
        metric. `is_reset` marks the metric's points in older blocks as deleted, and is recorded
        even if `series` is empty.
        """
        if not len(series.timestamps):
            self._add_row(key, keep_s, is_reset=is_reset)
        for start in range(0, len(series.timestamps), CHUNK_POINTS_MAX):
            end = start + CHUNK_POINTS_MAX
            part = Series(series.timestamps[start:end], series.values[start:end])
            self._add_chunk(key, keep_s, part, is_reset=is_reset)

    def _add_row(self, key: bytes, keep_s: int, *, is_reset: bool) -> None:
        if not self._keys or self._keys[-1] != key:
            if self._size() + KEY_BYTES + METRIC.itemsize > self._bytes_max:
                self.finish()
            self._keys.append(key)
            self._metrics.append((keep_s, 0, is_reset))

    def _add_chunk(self, key: bytes, keep_s: int, part: Series, *, is_reset: bool) -> None:
        raw = part.timestamps.tobytes()
        times = (
            self._encoded_columns[raw][1]
            if raw in self._encoded_columns
            else _compress(part.timestamps)
        )
        values = _compress(part.values)
        added_bytes = len(times) + len(values) + KEY_BYTES + METRIC.itemsize + CHUNK.itemsize
        if self._keys and self._size() + added_bytes > self._bytes_max:
            self.finish()
        self._add_row(key, keep_s, is_reset=is_reset)
        if raw not in self._encoded_columns:
            self._encoded_columns[raw] = self._append(times), times
        first, last = int(part.timestamps[0]), int(part.timestamps[-1])
        columns = *self._encoded_columns[raw][0], *self._append(values)
        self._chunks.append((first, last, len(part.timestamps), *columns))
        self._metrics[-1] = (keep_s, self._metrics[-1][1] + 1, is_reset)

    def _append(self, column: bytes) -> Column:
        start = len(self._body)
        self._body += column
        return Column(start, len(column), xxhash.xxh3_64_intdigest(column))

    def _size(self) -> int:
        rows = len(self._keys) * (KEY_BYTES + METRIC.itemsize) + len(self._chunks) * CHUNK.itemsize
        return len(self._body) + rows + TRAILER.size + CHECKSUM.size

    def finish(self) -> None:
        """Complete the current block, if it is not empty, and append it to `finished`."""
        if not self._keys:
            return
        index = b"".join(self._keys)
        index += np.array(self._metrics, METRIC).tobytes() + np.array(self._chunks, CHUNK).tobytes()
        index += TRAILER.pack(MAGIC, len(self._keys), len(self._chunks))
        index += CHECKSUM.pack(xxhash.xxh3_64_intdigest(index))
        points = sum(chunk[2] for chunk in self._chunks)
        self.finished.append(
            Block(bytes(self._body) + index, len(index), self._keys[0], self._keys[-1], points)
        )
        self._start_block()


def _compress(column: NDArray[Any]) -> bytes:
    packed: bytes = standalone.simple_compress(np.ascontiguousarray(column), _CONFIG)
    return packed


class Index:
    """The index of a block, which maps metric keys to chunks."""

    def __init__(self, data: bytes | memoryview, name: str) -> None:
        """Parse the index at the end of a block.

        Raises:
            Corrupt: The index is damaged or has an unknown format. The message includes `name`.
        """
        raw = bytes(data)
        body, end = raw[: -CHECKSUM.size], raw[-CHECKSUM.size :]
        if len(body) < TRAILER.size or CHECKSUM.pack(xxhash.xxh3_64_intdigest(body)) != end:
            raise Corrupt("BadBlock", f"the index of {name} is damaged")
        magic, metrics, chunks = TRAILER.unpack_from(body, len(body) - TRAILER.size)
        if magic != MAGIC:
            raise Corrupt("BadBlock", f"{name} is not a block, or was written by a newer release")
        self.size = len(raw)
        self._raw = body
        self._count = metrics
        self._metrics = np.frombuffer(body, METRIC, metrics, KEY_BYTES * metrics)
        at = (KEY_BYTES + METRIC.itemsize) * metrics
        self._chunks = np.frombuffer(body, CHUNK, chunks, at)
        self._ends = np.cumsum(self._metrics["chunks"], dtype=np.int64)

    def _key(self, number: int) -> bytes:
        return self._raw[KEY_BYTES * number : KEY_BYTES * (number + 1)]

    def keys_after(self, key: bytes, limit: int) -> list[bytes]:
        """Return up to `limit` metric keys that follow `key`."""
        start = bisect_right(range(self._count), key, key=self._key)
        return [self._key(number) for number in range(start, min(self._count, start + limit))]

    def find(self, key: bytes) -> IndexEntry | None:
        """Return the index entry of a metric, or None if the block lacks it."""
        number = bisect_left(range(self._count), key, key=self._key)
        if number == self._count or self._key(number) != key:
            return None
        keep_s, count, is_reset = self._metrics[number].item()
        end = int(self._ends[number])
        return IndexEntry(
            keep_s,
            bool(is_reset),
            [_chunk(*row) for row in self._chunks[end - count : end].tolist()],
        )


def _chunk(first: int, last: int, points: int, *columns: int) -> Chunk:
    return Chunk(first, last, points, Column(*columns[:3]), Column(*columns[3:]))


def series_of(chunk: Chunk, times: bytes, values: bytes, name: str) -> Series:
    """Verify and decode the two columns of a chunk.

    Raises:
        Corrupt: A column is damaged. The message includes the block's `name`.
    """
    for column, data in ((chunk.times, times), (chunk.values, values)):
        if len(data) != column.length or xxhash.xxh3_64_intdigest(data) != column.checksum:
            raise Corrupt("BadBlock", f"{name} is damaged at byte {column.start}")
    return Series(_decompress(times), _decompress(values))


def _decompress(data: bytes) -> Any:
    return standalone.simple_decompress(data)
