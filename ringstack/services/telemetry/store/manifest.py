"""The manifest: the object that lists live blocks and the log entries they cover. Pure.

It is updated by compare-and-swap against the version read before the new blocks were written. A
process that deletes unreferenced blocks therefore changes the manifest first, after which none of
those blocks can become referenced.
"""

from __future__ import annotations

from typing import Final

import msgspec
import xxhash
from msgspec.structs import replace

from core.decoding import DECODE_ERRORS
from core.errors import Corrupt

VERSION: Final = 1
CHECKSUM_BYTES = 8
# Grace period for replaced objects, which slow readers may still be using.
GRACE_PERIOD_US = 600_000_000


class BlockRef(msgspec.Struct, array_like=True, frozen=True):
    """A block's name, size, index size, first and last metric key, and point count."""

    name: str
    size: int
    index_bytes: int
    first: bytes
    last: bytes
    points: int


class Run(msgspec.Struct, array_like=True, frozen=True):
    """Blocks that were written together, in metric order.

    A long series continues in the next block.
    """

    blocks: tuple[BlockRef, ...]

    @property
    def size(self) -> int:
        """The total size of the blocks in bytes."""
        return sum(block.size for block in self.blocks)


class Sealed(msgspec.Struct, array_like=True, frozen=True):
    """A record that all log entries up to number `covered` were in blocks by `time_us`."""

    covered: int
    time_us: int


class Retired(msgspec.Struct, array_like=True, frozen=True):
    """A replaced block and the time of its replacement."""

    name: str
    time_us: int


class Manifest(msgspec.Struct, array_like=True, frozen=True):
    """The list of live blocks.

    `runs` is ordered oldest first, and newer runs take precedence. `sequence` is a counter that
    makes every version distinct.
    """

    version: int = VERSION
    sequence: int = 0
    runs: tuple[Run, ...] = ()
    sealed: tuple[Sealed, ...] = (Sealed(0, 0),)
    retired: tuple[Retired, ...] = ()

    @property
    def covered(self) -> int:
        """The number of the last log entry whose points have been written to blocks."""
        return self.sealed[-1].covered

    def removable(self, now_us: int) -> int:
        """Return the highest log entry number that may be deleted.

        The last covered entry is always kept, so that it marks the end of the log.
        """
        old = [seal.covered for seal in self.sealed if _is_past_grace(seal.time_us, now_us)]
        return min(max(old, default=0), self.covered - 1)

    def names(self) -> set[str]:
        """Return the names of all referenced blocks, whether live or retired."""
        live = {block.name for run in self.runs for block in run.blocks}
        return live | {retired.name for retired in self.retired}

    def with_sealed(self, run: Run, covered: int, now_us: int) -> Manifest:
        """Return a copy of the manifest with the blocks in `run` added as the newest.

        The copy records that the log entries up to number `covered` are now stored in blocks. If
        `run` has no blocks, only that record is added.
        """
        expired = [seal for seal in self.sealed if _is_past_grace(seal.time_us, now_us)]
        recent = [seal for seal in self.sealed if seal not in expired]
        return replace(
            self,
            sequence=self.sequence + 1,
            runs=(*self.runs, run) if run.blocks else self.runs,
            sealed=(*expired[-1:], *recent, Sealed(covered, now_us)),
        )

    def with_merged(self, start: int, run: Run, now_us: int) -> Manifest:
        """Return a manifest in which `run` replaces the runs from `start` onwards."""
        old = [block.name for old_run in self.runs[start:] for block in old_run.blocks]
        return replace(
            self,
            sequence=self.sequence + 1,
            runs=(*self.runs[:start], run) if run.blocks else self.runs[:start],
            retired=(*self.retired, *(Retired(name, now_us) for name in old)),
        )

    def without_expired(self, now_us: int) -> Manifest:
        """Return a manifest without the retired blocks whose grace period has passed."""
        still_retired = tuple(
            retired for retired in self.retired if not _is_past_grace(retired.time_us, now_us)
        )
        return replace(self, sequence=self.sequence + 1, retired=still_retired)


def _is_past_grace(time_us: int, now_us: int) -> bool:
    return abs(now_us - time_us) >= GRACE_PERIOD_US


def encode(manifest: Manifest) -> bytes:
    """Encode a manifest as msgpack followed by a checksum."""
    body = msgspec.msgpack.encode(manifest)
    return body + xxhash.xxh3_64_digest(body)


def decode(data: bytes | memoryview) -> Manifest:
    """Decode a manifest, raising Corrupt if it is damaged or from a newer release."""
    raw = bytes(data)
    body, end = raw[:-CHECKSUM_BYTES], raw[-CHECKSUM_BYTES:]
    if xxhash.xxh3_64_digest(body) != end:
        raise Corrupt("BadManifest", "the point store manifest is damaged")
    try:
        manifest = msgspec.msgpack.decode(body, type=Manifest)
    except DECODE_ERRORS as error:
        raise Corrupt("BadManifest", f"the point store manifest cannot be read: {error}") from None
    if manifest.version != VERSION:
        raise Corrupt("BadManifest", "the point store manifest was written by a newer release")
    return manifest
