"""The objects in the logs of volumes, queues and telemetry.

The mode selects a format. Unless it has the bit RAW, the target adds the format's checksum,
compression or encryption to the input.
"""

from __future__ import annotations

import random
import struct
import zlib
from array import array
from collections.abc import Callable
from typing import NamedTuple, cast

import cramjam
import msgspec
import xxhash

from core.errors import Corrupt, Unavailable
from ringstack.services.queues.engine import records as queues
from ringstack.services.queues.storage.codec import Codec
from ringstack.services.telemetry.store import entry as points
from ringstack.services.telemetry.store import manifest
from sim.env import SimEnv
from sim.loop import SimLoop
from store.master_keys import FixedMasterKeys
from volume.format import checkpoint, entry, state
from volume.format.block_address import HOLE
from volume.format.branch import BranchRow
from volume.format.leaf import Leaf
from volume.format.space_accounting import Ledger

RAW = 0x80
BRANCH = "0123456789abcdef"
CODEC = Codec(SimEnv(cast("SimLoop", None), random.Random(1)), FixedMasterKeys(bytes(32)), "p")


class Format(NamedTuple):
    seal: Callable[[bytes], bytes]
    decode: Callable[[bytes], object]
    examples: list[bytes]


def _with_trailer(magic: bytes) -> Callable[[bytes], bytes]:
    return lambda raw: raw + magic + struct.pack("<IQ", len(raw), xxhash.xxh3_64_intdigest(raw))


def _decode_footer(data: bytes) -> None:
    decoded = entry.decode_footer(data)
    assert entry.decode_footer(entry.encode_footer(decoded)) == decoded
    for run in decoded.runs:
        assert run.offset == HOLE or run.offset + run.length <= decoded.blocks


def _decode_leaf(data: bytes) -> None:
    assert len(Leaf.decode(64, data).addresses(0, 64)) == 64


def _seal_points(raw: bytes) -> bytes:
    body = raw[: points.HEADER.size] + zlib.compress(raw[points.HEADER.size :])
    return body + points.CHECKSUM.pack(xxhash.xxh3_64_intdigest(body))


def _decode_points(data: bytes) -> None:
    decoded = points.decode(data, "entry")
    assert all(len(key) == points.KEY_BYTES for key in decoded.deleted)
    assert all(len(metric.timestamps) == len(metric.values) for metric in decoded.written)
    point_count = sum(len(metric.values) for metric in decoded.written)
    assert point_count == points.HEADER.unpack_from(data)[3]


def _formats() -> list[Format]:
    runs = [entry.EntryRun(3, 2, 0, 2048, 1), entry.EntryRun(9, 1, HOLE)]
    footers = [
        entry.encode_footer(entry.Entry(kind, BRANCH, 5, 6, 1 << 20, 2, runs, BRANCH))
        for kind in (entry.DATA, entry.MOVE, entry.END)
    ]
    part = state.CheckpointPart("v", "base")
    leaves = checkpoint.pack_leaf_addresses({0: checkpoint.LeafAddress(part, 0, 9)})
    rows, checkpoints = (BranchRow(1, "v", BRANCH),), (state.Checkpoint(1, 2, part),)
    ledger = Ledger(1)
    for number in (1, 2, 5000):
        ledger.add_entry(number, 4, moved=False)
    metric = points.MetricPoints(bytes(16), 60, array("q", [1, 2]), array("d", [3, 4]))
    stored = points.encode(points.Entry(1, (bytes(16),), (metric, metric)), bytes(8))
    columns = stored[: points.HEADER.size] + zlib.decompress(stored[points.HEADER.size : -8])
    pack = msgspec.msgpack.encode
    queue_entry = pack(queues.Entry(1, 2, queues={"jobs": queues.Queue("jobs")}, purged=["old"]))
    return [
        Format(_with_trailer(b""), _decode_footer, [footer[:-12] for footer in footers]),
        Format(
            _with_trailer(checkpoint.DELTA),
            lambda data: list(checkpoint.decode_delta(data)),
            [checkpoint.encode_delta(footers)[: -checkpoint.TRAILER_BYTES]],
        ),
        Format(
            _with_trailer(checkpoint.BASE),
            lambda data: checkpoint.decode_root(
                data[-checkpoint.root_bytes(data) :]
            ).leaf_addresses(),
            [pack(checkpoint.Root(1, 2, 3, 64, *leaves, b""))],
        ),
        Format(
            bytes,
            state.decode_state,
            [pack(state.VolumeState("v", 1, 2, 3, "gold", rows, checkpoints))],
        ),
        Format(bytes, _decode_leaf, [Leaf(64, 16, 0).encode()]),
        Format(bytes, lambda data: Ledger.decode(data, {1: 2}).encode(), [ledger.encode()]),
        Format(_seal_points, _decode_points, [columns]),
        Format(
            lambda raw: raw + xxhash.xxh3_64_digest(raw),
            manifest.decode,
            [pack(manifest.Manifest(retired=(manifest.Retired("block", 1),)))],
        ),
        Format(
            lambda raw: CODEC._encrypt("entry", 1, raw),
            lambda data: CODEC.decode_entry(1, data),
            [queue_entry],
        ),
        Format(
            lambda raw: CODEC._encrypt("checkpoint", 1, bytes(cramjam.zstd.compress(raw))),
            CODEC.decode_checkpoint,
            [queue_entry],
        ),
    ]


FORMATS = _formats()


def seeds() -> list[bytes]:
    return [
        seed
        for mode, (seal, _, examples) in enumerate(FORMATS)
        for example in examples
        for seed in (bytes([mode]) + example, bytes([mode | RAW]) + seal(example))
    ]


def check(mode: int, data: bytes) -> bool:
    seal, decode, _ = FORMATS[mode % RAW % len(FORMATS)]
    try:
        decode(data if mode & RAW else seal(data))
    except (Corrupt, Unavailable):
        return False
    return True
