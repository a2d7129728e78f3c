"""Encoding of log entries: data blocks, a footer and a trailer. Pure.

The trailer (length and checksum of the footer) ends the object, so recovery needs only the object's
tail. All numbers are little-endian, and docs/internals/volumes-engine.md has the layout. There are
three kinds of entry:

- DATA: runs that were written or zeroed.
- MOVE: runs that the garbage collector copied. Each applies only where the map still points to its
  source.
- END: the log continues on another branch.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import NamedTuple

import xxhash

from core.errors import Corrupt
from volume.contract import BLOCK_BYTES, SIZE_MAX
from volume.format.block_address import DATA_BLOCKS_MAX, HOLE

DATA, MOVE, END = 1, 2, 3
MAGIC = b"RSVE"
VERSION = 1
BRANCH_BYTES = 16  # Hexadecimal digits.
RUNS_MAX = 2048
BLOCKS_MAX = SIZE_MAX // BLOCK_BYTES
SEQUENCE_MAX = (1 << 48) - 1

_HEAD = struct.Struct("<4sBBHQQQII16s")
_RUN = struct.Struct("<QII")
_MOVE = struct.Struct("<QIIQQ")
_TRAILER = struct.Struct("<IQ")
FOOTER_BYTES_MAX = _HEAD.size + RUNS_MAX * _MOVE.size + BRANCH_BYTES + _TRAILER.size


class EntryRun(NamedTuple):
    """A run in a log entry.

    `offset` is its first block in the entry's data, or HOLE. In a MOVE, `source` is the address
    that it was copied from, and `origin` is the entry in which a client wrote it.
    """

    block: int
    length: int
    offset: int
    source: int = 0
    origin: int = 0


class Entry(NamedTuple):
    """The metadata of one log entry, as stored in the footer of the entry's object.

    `size` is the volume size in bytes, and `blocks` counts the data blocks before the footer.
    """

    kind: int
    branch: str
    sequence: int
    time_us: int
    size: int
    blocks: int = 0
    runs: Sequence[EntryRun] = ()
    successor: str = ""


def encode_footer(entry: Entry) -> bytes:
    """Encode an entry's footer and trailer."""
    assert len(entry.runs) <= RUNS_MAX
    assert entry.blocks <= DATA_BLOCKS_MAX
    parts = [
        _HEAD.pack(
            MAGIC,
            entry.kind,
            VERSION,
            0,
            entry.sequence,
            entry.time_us,
            entry.size,
            entry.blocks,
            len(entry.runs),
            entry.branch.encode(),
        )
    ]
    if entry.kind == MOVE:
        parts += [_MOVE.pack(*run) for run in entry.runs]
    else:
        parts += [_RUN.pack(*run[:3]) for run in entry.runs]
    if entry.kind == END:
        parts.append(entry.successor.encode())
    footer = b"".join(parts)
    return footer + _TRAILER.pack(len(footer), xxhash.xxh3_64_intdigest(footer))


def footer_bytes(tail: bytes | memoryview) -> int:
    """Return the combined length of the footer and trailer at the end of `tail`.

    Raises:
        Corrupt: The trailer is truncated or invalid.
    """
    if len(tail) < _TRAILER.size:
        raise _corrupt("is truncated")
    length, _ = _TRAILER.unpack_from(tail, len(tail) - _TRAILER.size)
    if length + _TRAILER.size > FOOTER_BYTES_MAX:
        raise _corrupt("has a footer that is too long")
    return int(length) + _TRAILER.size


def decode_footer(tail: bytes | memoryview) -> Entry:
    """Decode the footer at the end of `tail`, or raise Corrupt("BadEntry")."""
    total_bytes = footer_bytes(tail)
    footer = bytes(tail[max(0, len(tail) - total_bytes) : len(tail) - _TRAILER.size])
    length, digest = _TRAILER.unpack_from(tail, len(tail) - _TRAILER.size)
    if len(footer) != length or xxhash.xxh3_64_intdigest(footer) != digest:
        raise _corrupt("failed verification")
    if length < _HEAD.size:
        raise _corrupt("is truncated")
    fields = _HEAD.unpack_from(footer)
    magic, kind, version, _, sequence, time_us, size, blocks, count, branch = fields
    if magic != MAGIC or version != VERSION or kind not in {DATA, MOVE, END}:
        raise _corrupt("has an unknown format or type")
    if blocks > DATA_BLOCKS_MAX or count > RUNS_MAX or size > SIZE_MAX:
        raise _corrupt("exceeds the size limits")
    if not 0 < sequence <= SEQUENCE_MAX:
        raise _corrupt("has an invalid sequence number")
    rest = footer[_HEAD.size :]
    successor = ""
    if kind == END:
        successor, rest = _decode_branch(rest[-BRANCH_BYTES:]), rest[:-BRANCH_BYTES]
    run_format = _MOVE if kind == MOVE else _RUN
    if len(rest) != count * run_format.size:
        raise _corrupt("has a run count that does not match its header")
    runs = [EntryRun(*fields) for fields in run_format.iter_unpack(rest)]
    _check_runs(runs, blocks)
    return Entry(kind, _decode_branch(branch), sequence, time_us, size, blocks, runs, successor)


def _check_runs(runs: Sequence[EntryRun], blocks: int) -> None:
    for run in runs:
        if not run.length or run.block + run.length > BLOCKS_MAX:
            raise _corrupt("has a run beyond the maximum volume size")
        if run.offset != HOLE and run.offset + run.length > blocks:
            raise _corrupt("has a run outside of its data")


def _decode_branch(raw: bytes) -> str:
    try:
        text = raw.decode("ascii")
    except UnicodeDecodeError:
        raise _corrupt("has an invalid branch ID") from None
    if len(text) != BRANCH_BYTES or not all(char in "0123456789abcdef" for char in text):
        raise _corrupt("has an invalid branch ID")
    return text


def _corrupt(problem: str) -> Corrupt:
    return Corrupt("BadEntry", f"a log entry {problem}")
