"""Merge policy for runs of blocks, and selection of the points to keep. Pure.

Each run is at least twice as large as all newer runs together, so there are few runs and points are
rarely rewritten. A merge always takes the newest runs. It therefore knows the newest point of each
metric, except for points still in the log.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple, TypeVar

import numpy as np

from ringstack.services.telemetry.points import (
    EMPTY_SERIES,
    END_NS,
    START_NS,
    Series,
    between,
    merged,
)
from ringstack.services.telemetry.store.block import BlockWriter, Chunk
from ringstack.services.telemetry.store.head import Head

RATIO = 2
PART_POINTS_MAX = 500_000  # Points in memory at a time: 8 MB, plus their encoded columns.
SECOND_NS = 1_000_000_000

T = TypeVar("T")


class Part(NamedTuple):
    """The points of a metric with start <= timestamp < stop."""

    key: bytes
    keep_s: int
    is_reset: bool
    start: int
    stop: int

    def overlaps(self, chunk: Chunk) -> bool:
        """Return True if the chunk's time range overlaps this part."""
        return chunk.first < self.stop and chunk.last >= self.start


def first_run_to_merge(sizes: Sequence[int]) -> int | None:
    """Return the index of the oldest run to merge with all newer runs, or None for no merge.

    A run is a set of blocks that were written together. `sizes` gives the size of each run in
    bytes, oldest first. A run qualifies if it is smaller than `RATIO` times the total size of the
    newer runs.
    """
    start, newer = None, 0
    for number in reversed(range(len(sizes))):
        if newer and sizes[number] < RATIO * newer:
            start = number
        newer += sizes[number]
    return start


def parts_of(
    key: bytes,
    keep_s: int,
    chunks: Sequence[Chunk],
    now_ns: int,
    *,
    is_reset: bool,
    points: int = PART_POINTS_MAX,
) -> Iterator[Part]:
    """Split a metric's chunks into consecutive time ranges that can be merged one at a time.

    The ranges exclude expired points. Expiry is measured from the newest point or from `now_ns`,
    whichever is earlier, so a point dated in the future does not expire other points. `is_reset`
    means that older blocks still hold deleted points of the metric.
    """
    if not chunks:
        if is_reset:
            yield Part(key, keep_s, is_reset, START_NS, START_NS)
        return
    newest = min(now_ns, max(chunk.last for chunk in chunks))
    oldest = max(START_NS, newest - keep_s * SECOND_NS)
    for start, stop in _time_ranges(chunks, points):
        if stop > oldest:
            yield Part(key, keep_s, is_reset, max(start, oldest), stop)


def _time_ranges(chunks: Iterable[Chunk], points: int) -> Iterator[tuple[int, int]]:
    """Yield consecutive (start, stop) ranges that together cover all timestamps.

    Ranges are split only where a chunk starts. Where possible, the chunks that start in one range
    hold at most `points` points in total.
    """
    start, count = START_NS, 0
    for chunk in sorted(chunks, key=lambda candidate: candidate.first):
        if count and count + chunk.points > points and chunk.first > start:
            yield start, chunk.first
            start, count = chunk.first, 0
        count += chunk.points
    yield start, END_NS


def batch_by_points(
    items: Iterable[tuple[T, int]], max_points: int = PART_POINTS_MAX
) -> Iterator[list[T]]:
    """Batch (item, point count) pairs into groups of at most `max_points` points.

    A single larger item forms its own group.
    """
    group: list[T] = []
    count = 0
    for item, points in items:
        if group and count + points > max_points:
            yield group
            group, count = [], 0
        group.append(item)
        count += points
    if group:
        yield group


def merge_series(parts: Sequence[Series]) -> Series:
    """Merge several series into one. For equal timestamps, the last series wins."""
    non_empty = [part for part in parts if len(part.timestamps)]
    if len(non_empty) < 2:
        return non_empty[0] if non_empty else EMPTY_SERIES
    timestamps = np.concatenate([part.timestamps for part in non_empty])
    values = np.concatenate([part.values for part in non_empty])
    if all(old.timestamps[-1] < new.timestamps[0] for old, new in pairwise(non_empty)):
        return Series(timestamps, values)
    return merged(EMPTY_SERIES, timestamps, values)


def add_part(writer: BlockWriter, part: Part, series: Sequence[Series]) -> None:
    """Merge the decoded `series` of one metric, and write the points in `part`'s time range."""
    part_series = between(merge_series(series), part.start, part.stop)
    if part.is_reset or len(part_series.timestamps):
        writer.add(part.key, part.keep_s, part_series, is_reset=part.is_reset)


def add_head(writer: BlockWriter, head: Head, keys: Iterable[bytes], *, oldest: bool) -> None:
    """Write the points of the metrics in `keys` from in-memory log entries to blocks.

    `oldest` means that no blocks exist yet, so deletions need not be recorded.
    """
    for key in keys:
        recent = head.recent(key)
        if recent is not None and (len(recent.series.timestamps) or not oldest):
            writer.add(key, recent.keep_s, recent.series, is_reset=recent.is_reset and not oldest)
