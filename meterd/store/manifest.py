"""The one object that says which blocks count, and which entries of the log they replace. Pure.

It changes under the condition that it is still what was read before the new blocks were written. So whoever removes blocks that
nobody names changes it first: then none of them can get a name any more.
"""

from __future__ import annotations

from typing import Final

import msgspec
import xxhash
from msgspec.structs import replace

from core.errors import Corrupt

VERSION: Final = 1
SUM_BYTES = 8
REST_US = 600_000_000  # for which what was replaced is kept: slower readers may be at it


class BlockRef(msgspec.Struct, array_like=True, frozen=True):
    """A block: its name, bytes, those of its index, the first and last metric in it, and how many points."""

    name: str
    size: int
    index_bytes: int
    first: bytes
    last: bytes
    points: int


class Run(msgspec.Struct, array_like=True, frozen=True):
    """Blocks in the order of their metrics that were made together; a long series goes on in the next one."""

    places: tuple[BlockRef, ...]

    @property
    def size(self) -> int:
        """Bytes."""
        return sum(place.size for place in self.places)


class Sealed(msgspec.Struct, array_like=True, frozen=True):
    """Up to which entry of the log blocks had everything, from a time on."""

    covered: int
    time_us: int


class Retired(msgspec.Struct, array_like=True, frozen=True):
    """A block that was replaced, and when."""

    name: str
    time_us: int


class Manifest(msgspec.Struct, array_like=True, frozen=True):
    """`runs` from the oldest to the newest, which wins. `turn` makes each version another one."""

    version: int = VERSION
    turn: int = 0
    runs: tuple[Run, ...] = ()
    sealed: tuple[Sealed, ...] = (Sealed(0, 0),)
    retired: tuple[Retired, ...] = ()

    @property
    def covered(self) -> int:
        """The last entry of the log that blocks have."""
        return self.sealed[-1].covered

    def removable(self, now_us: int) -> int:
        """Entries up to this one are of no use to anybody. The last that is covered stays, so that the log has an end."""
        old = [one.covered for one in self.sealed if _rested(one.time_us, now_us)]
        return min(max(old, default=0), self.covered - 1)

    def names(self) -> set[str]:
        """All blocks that are named."""
        live = {place.name for run in self.runs for place in run.places}
        return live | {one.name for one in self.retired}

    def with_sealed(self, run: Run, covered: int, now_us: int) -> Manifest:
        """Blocks of the entries up to `covered` are there; none if they say nothing."""
        rested = [one for one in self.sealed if _rested(one.time_us, now_us)]
        recent = [one for one in self.sealed if one not in rested]
        return replace(
            self,
            turn=self.turn + 1,
            runs=(*self.runs, run) if run.places else self.runs,
            sealed=(*rested[-1:], *recent, Sealed(covered, now_us)),
        )

    def with_merged(self, start: int, run: Run, now_us: int) -> Manifest:
        """The runs from `start` on are replaced by one."""
        old = [place.name for one in self.runs[start:] for place in one.places]
        return replace(
            self,
            turn=self.turn + 1,
            runs=(*self.runs[:start], run) if run.places else self.runs[:start],
            retired=(*self.retired, *(Retired(name, now_us) for name in old)),
        )

    def with_rested(self, now_us: int) -> Manifest:
        """Nobody reads any more what was replaced long ago."""
        kept = tuple(one for one in self.retired if not _rested(one.time_us, now_us))
        return replace(self, turn=self.turn + 1, retired=kept)


def _rested(time_us: int, now_us: int) -> bool:
    return abs(now_us - time_us) >= REST_US


def encode(manifest: Manifest) -> bytes:
    """As it is stored."""
    body = msgspec.msgpack.encode(manifest)
    return body + xxhash.xxh3_64_digest(body)


def decode(data: bytes | memoryview) -> Manifest:
    """Raises Corrupt."""
    raw = bytes(data)
    body, end = raw[:-SUM_BYTES], raw[-SUM_BYTES:]
    if xxhash.xxh3_64_digest(body) != end:
        raise Corrupt("BadManifest", "the manifest of points is damaged")
    try:
        manifest = msgspec.msgpack.decode(body, type=Manifest)
    except msgspec.MsgspecError as error:
        raise Corrupt("BadManifest", f"the manifest of points cannot be read: {error}") from None
    if manifest.version != VERSION:
        raise Corrupt("BadManifest", "the manifest of points is one of a newer release")
    return manifest
