"""Reader of blocks, which uses an LRU cache of block indexes and range reads.

Reads raise NotFound if a block was replaced and deleted after its run was looked up. The current
manifest then lists the replacement blocks.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from core.errors import Corrupt
from core.limits import MIB
from ringstack.services.telemetry.points import Series
from ringstack.services.telemetry.store.block import Chunk, Column, Index, IndexEntry, series_of
from ringstack.services.telemetry.store.journal import CONTAINER
from ringstack.services.telemetry.store.manifest import BlockRef, Run
from store.concurrent import map_concurrently
from store.log_objects import Objects, VolumeObject

INDEX_BYTES_MAX = 16 * MIB
INDEX_OVERHEAD_BYTES = 1024  # Memory overhead of an index beyond its raw bytes.
CONCURRENCY = 16


class OpenBlock(NamedTuple):
    """A block and its index."""

    piece: VolumeObject
    contents: Index


class ChunkRef(NamedTuple):
    """A chunk and the block that contains it."""

    piece: VolumeObject
    chunk: Chunk


class MetricLocation(NamedTuple):
    """The chunks that hold a metric's points, oldest run first.

    If `is_reset` is true, the metric was deleted before these chunks were written. Any points of
    the metric in earlier runs are obsolete.
    """

    keep_s: int
    is_reset: bool
    references: tuple[ChunkRef, ...]


Columns = dict[tuple[str, Column], bytes]  # Keyed by block name and column.


class BlockReader:
    """Reader of the blocks in a point store."""

    def __init__(self, objects: Objects) -> None:
        self._objects = objects
        self._opened: OrderedDict[str, OpenBlock] = OrderedDict()
        self._bytes = 0

    async def locate(
        self, runs: Sequence[Run], keys: Iterable[bytes]
    ) -> dict[bytes, MetricLocation]:
        """Return the location of each given metric that appears in any block."""
        candidates = {key: [_blocks_for(run, key) for run in runs] for key in keys}
        blocks = {
            block_ref.name: block_ref
            for runs in candidates.values()
            for run in runs
            for block_ref in run
        }
        opened = await self._open_all(blocks.values())
        locations = {key: _locate(key, refs, opened) for key, refs in candidates.items()}
        return {key: located for key, located in locations.items() if located is not None}

    async def keys_after(self, runs: Sequence[Run], key: bytes, limit: int) -> list[bytes]:
        """Return up to `limit` metric keys after `key` from all the runs."""
        keys_by_run = [await self._keys_of(run, key, limit) for run in runs]
        full = [keys[-1] for keys in keys_by_run if len(keys) == limit]
        # Beyond this key, a run may have keys that were not listed.
        end = min(full, default=None)
        keys = {
            metric_key
            for keys in keys_by_run
            for metric_key in keys
            if end is None or metric_key <= end
        }
        return sorted(keys)[:limit]

    async def _keys_of(self, run: Run, key: bytes, limit: int) -> list[bytes]:
        keys: list[bytes] = []
        for block_ref in run.blocks[bisect_right(run.blocks, key, key=_last) :]:
            (opened,) = (await self._open_all([block_ref])).values()
            after = max(key, keys[-1]) if keys else key
            keys += opened.contents.keys_after(after, limit - len(keys))
            if len(keys) == limit:
                break
        return keys

    async def _open_all(self, refs: Iterable[BlockRef]) -> dict[str, OpenBlock]:
        """Open blocks and return them with their indexes, by name."""
        block_refs = list(refs)
        return dict(
            zip(
                [block_ref.name for block_ref in block_refs],
                await map_concurrently(block_refs, self._open, concurrency=CONCURRENCY),
                strict=True,
            )
        )

    async def _open(self, block_ref: BlockRef) -> OpenBlock:
        cached = self._opened.get(block_ref.name)
        if cached is not None:
            self._opened.move_to_end(block_ref.name)
            return cached
        piece = await self._objects.find(CONTAINER, block_ref.name)
        if piece.size != block_ref.size:
            raise Corrupt(
                "BadBlock", f"{block_ref.name} has {piece.size} bytes, expected {block_ref.size}"
            )
        start = block_ref.size - block_ref.index_bytes
        raw = await self._objects.read(piece, start, block_ref.index_bytes)
        opened = OpenBlock(piece, Index(raw, block_ref.name))
        self._cache_index(block_ref.name, opened)
        return opened

    def _cache_index(self, name: str, opened: OpenBlock) -> None:
        if name not in self._opened:
            self._opened[name] = opened
            self._bytes += opened.contents.size + INDEX_OVERHEAD_BYTES
        while self._bytes > INDEX_BYTES_MAX:
            _, old = self._opened.popitem(last=False)
            self._bytes -= old.contents.size + INDEX_OVERHEAD_BYTES

    async def columns(self, references: Iterable[ChunkRef]) -> Columns:
        """Read the chunks' encoded timestamps and values, fetching each byte range only once."""
        ranges = {
            (piece.name, column): (piece, column.start, column.length)
            for piece, chunk in references
            for column in (chunk.times, chunk.values)
        }
        loaded: Columns = {}
        not_inline = [key for key, (piece, _, _) in ranges.items() if piece.inline is None]
        if not_inline:
            read = await self._objects.read_byte_ranges([ranges[key] for key in not_inline])
            loaded = {
                key: bytes(data)
                for key, data in zip(not_inline, read, strict=True)
                if data is not None
            }
        rest = [key for key in ranges if key not in loaded]
        others = await map_concurrently(rest, partial(self._read, ranges), concurrency=CONCURRENCY)
        return loaded | dict(zip(rest, others, strict=True))

    async def _read(
        self,
        ranges: dict[tuple[str, Column], tuple[VolumeObject, int, int]],
        key: tuple[str, Column],
    ) -> bytes:
        return bytes(await self._objects.read(*ranges[key]))


def decode_chunk(reference: ChunkRef, columns: Columns) -> Series:
    """Decode the points of a chunk, raising Corrupt if a column is damaged."""
    name, chunk = reference.piece.name, reference.chunk
    return series_of(chunk, columns[name, chunk.times], columns[name, chunk.values], name)


def _first(block_ref: BlockRef) -> bytes:
    return block_ref.first


def _last(block_ref: BlockRef) -> bytes:
    return block_ref.last


def _blocks_for(run: Run, key: bytes) -> tuple[BlockRef, ...]:
    """Return the blocks of a run whose key range includes `key`."""
    start = bisect_left(run.blocks, key, key=_last)
    end = bisect_right(run.blocks, key, key=_first)
    return run.blocks[start:end]


def _locate(
    key: bytes, runs: Sequence[Sequence[BlockRef]], opened: dict[str, OpenBlock]
) -> MetricLocation | None:
    """Return a metric's chunks, or None if no run contains the metric.

    Runs are searched from newest to oldest. The search ends with the first run that records a
    deletion of the metric (`is_reset`), because points in earlier runs are obsolete.
    """
    keep_s, is_reset = None, False
    references: list[ChunkRef] = []
    for refs in reversed(runs):
        rows = list(_rows(key, refs, opened))
        references[:0] = [ChunkRef(piece, chunk) for piece, row in rows for chunk in row.chunks]
        if rows and keep_s is None:
            keep_s = rows[0][1].keep_s
        if any(row.is_reset for _, row in rows):
            is_reset = True
            break
    return None if keep_s is None else MetricLocation(keep_s, is_reset, tuple(references))


def _rows(
    key: bytes, refs: Sequence[BlockRef], opened: dict[str, OpenBlock]
) -> Iterator[tuple[VolumeObject, IndexEntry]]:
    for block_ref in refs:
        row = opened[block_ref.name].contents.find(key)
        if row is not None:
            yield opened[block_ref.name].piece, row
