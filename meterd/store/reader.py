"""What blocks have of metrics: found by their indexes, of which the last used are kept, and read by stretches.

Raises NotFound when a block has been replaced and removed since its run was looked up: the manifest then names others.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from core.errors import Corrupt
from core.limits import MIB
from meterd.points import Series
from meterd.store.block import Chunk, Column, Index, Row, series_of
from meterd.store.journal import ROOM
from meterd.store.manifest import BlockRef, Run
from store.concurrent import each
from volume.objects import Objects, Piece

INDEX_BYTES_MAX = 16 * MIB
INDEX_OWN_BYTES = 1024  # of an index, beside what it was read from
AT_ONCE = 16


class Opened(NamedTuple):
    """A block and its index."""

    piece: Piece
    contents: Index


class Reference(NamedTuple):
    """A chunk and the block that has it."""

    piece: Piece
    chunk: Chunk


class Located(NamedTuple):
    """Where blocks have points of a metric, the oldest run first. `afresh`: still older ones have something that was forgotten."""

    keep_s: int
    afresh: bool
    references: tuple[Reference, ...]


Columns = dict[tuple[str, Column], bytes]  # by the name of their block


class Reader:
    """Reads blocks of a store of points."""

    def __init__(self, objects: Objects) -> None:
        self._objects = objects
        self._opened: OrderedDict[str, Opened] = OrderedDict()
        self._bytes = 0

    async def located(self, runs: Sequence[Run], keys: Iterable[bytes]) -> dict[bytes, Located]:
        """Where metrics are, for those that any block speaks of."""
        wanted = {key: [_places_of(run, key) for run in runs] for key in keys}
        every = {place.name: place for runs in wanted.values() for run in runs for place in run}
        opened = await self._open_all(every.values())
        found = {key: _locate(key, places, opened) for key, places in wanted.items()}
        return {key: located for key, located in found.items() if located is not None}

    async def keys_after(self, runs: Sequence[Run], key: bytes, limit: int) -> list[bytes]:
        """The next metrics that any of the runs speaks of."""
        found = [await self._keys_of(run, key, limit) for run in runs]
        full = [keys[-1] for keys in found if len(keys) == limit]
        end = min(full, default=None)  # behind it some run may have others
        keys = {one for keys in found for one in keys if end is None or one <= end}
        return sorted(keys)[:limit]

    async def _keys_of(self, run: Run, key: bytes, limit: int) -> list[bytes]:
        keys: list[bytes] = []
        for place in run.places[bisect_right(run.places, key, key=_last) :]:
            (opened,) = (await self._open_all([place])).values()
            after = max(key, keys[-1]) if keys else key
            keys += opened.contents.keys_after(after, limit - len(keys))
            if len(keys) == limit:
                break
        return keys

    async def _open_all(self, places: Iterable[BlockRef]) -> dict[str, Opened]:
        """Blocks by name, with their indexes."""
        wanted = list(places)
        return dict(
            zip(
                [place.name for place in wanted],
                await each(wanted, self._open, at_once=AT_ONCE),
                strict=True,
            )
        )

    async def _open(self, place: BlockRef) -> Opened:
        known = self._opened.get(place.name)
        if known is not None:
            self._opened.move_to_end(place.name)
            return known
        piece = await self._objects.find(ROOM, place.name)
        if piece.size != place.size:
            raise Corrupt("BadBlock", f"{place.name} has {piece.size} bytes, not {place.size}")
        start = place.size - place.index_bytes
        raw = await self._objects.read(piece, start, place.index_bytes)
        opened = Opened(piece, Index(raw, place.name))
        self._keep(place.name, opened)
        return opened

    def _keep(self, name: str, opened: Opened) -> None:
        if name not in self._opened:
            self._opened[name] = opened
            self._bytes += opened.contents.size + INDEX_OWN_BYTES
        while self._bytes > INDEX_BYTES_MAX:
            _, old = self._opened.popitem(last=False)
            self._bytes -= old.contents.size + INDEX_OWN_BYTES

    async def columns(self, references: Iterable[Reference]) -> Columns:
        """What chunks are made of, each column once."""
        wanted = {
            (piece.name, column): (piece, column.start, column.length)
            for piece, chunk in references
            for column in (chunk.times, chunk.values)
        }
        found: Columns = {}
        far = [key for key, (piece, _, _) in wanted.items() if piece.inline is None]
        if far:
            read = await self._objects.read_some([wanted[key] for key in far])
            found = {
                key: bytes(data) for key, data in zip(far, read, strict=True) if data is not None
            }
        rest = [key for key in wanted if key not in found]
        others = await each(rest, partial(self._read, wanted), at_once=AT_ONCE)
        return found | dict(zip(rest, others, strict=True))

    async def _read(
        self,
        wanted: dict[tuple[str, Column], tuple[Piece, int, int]],
        key: tuple[str, Column],
    ) -> bytes:
        return bytes(await self._objects.read(*wanted[key]))


def decoded(reference: Reference, columns: Columns) -> Series:
    """The points of a chunk. Raises Corrupt."""
    name, chunk = reference.piece.name, reference.chunk
    return series_of(chunk, columns[name, chunk.times], columns[name, chunk.values], name)


def _first(place: BlockRef) -> bytes:
    return place.first


def _last(place: BlockRef) -> bytes:
    return place.last


def _places_of(run: Run, key: bytes) -> tuple[BlockRef, ...]:
    """The blocks of a run that may have a metric."""
    start = bisect_left(run.places, key, key=_last)
    end = bisect_right(run.places, key, key=_first)
    return run.places[start:end]


def _locate(
    key: bytes, runs: Sequence[Sequence[BlockRef]], opened: dict[str, Opened]
) -> Located | None:
    """What is found of a metric, from the newest run back to one that begins afresh."""
    keep_s, afresh = None, False
    references: list[Reference] = []
    for places in reversed(runs):
        rows = list(_rows(key, places, opened))
        references[:0] = [Reference(piece, chunk) for piece, row in rows for chunk in row.chunks]
        if rows and keep_s is None:
            keep_s = rows[0][1].keep_s
        if any(row.afresh for _, row in rows):
            afresh = True
            break
    return None if keep_s is None else Located(keep_s, afresh, tuple(references))


def _rows(
    key: bytes, places: Sequence[BlockRef], opened: dict[str, Opened]
) -> Iterator[tuple[Piece, Row]]:
    for place in places:
        row = opened[place.name].contents.find(key)
        if row is not None:
            yield opened[place.name].piece, row
