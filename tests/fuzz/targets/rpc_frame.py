"""RPC frames, and the calls to a storage device that they contain.

In the mode REPAIR, an input lists calls, and the target computes the lengths and the digests.
"""

from __future__ import annotations

import asyncio
import contextlib

from core import limits
from core.ballot import pack_ballot
from core.errors import Corrupt
from core.rpc import frame as framing
from core.rpc.frame import Frame
from core.rpc.link import ServerConnection
from objectd import wire
from objectd.device import Device
from objectd.index.memory import MemoryIndex
from objectd.placement import Placement
from objectd.rpc.server import ObjectServer
from ringstack.noded import wire as node_wire
from sim.disk import DiskState, SimDisk
from sim.storage import registers_of
from tests.fuzz.harness import split
from tests.fuzz.transport import MemoryTransport
from tests.support.virtual_time import World, run
from tests.unit.objectd.node import IDENTITY, KEY, RANGE, epoch_since_zero

REPAIR, WITHOUT_KEY = 1, 2
CALL, BODY, DIGEST, FILLER = b"\xc1C", b"\xc1B", b"<digest of body>", b"~~~"
EPOCH = epoch_since_zero()
BLOB = b"b" * 16


def call(operation: int, head: object, body: bytes = b"") -> bytes:
    """Encode a call for the mode REPAIR."""
    return CALL + bytes([operation]) + wire.encode(head) + BODY + body


def seeds() -> list[bytes]:
    old, new, value = pack_ballot(0, 1, 1), pack_ballot(0, 2, 1), b"\xa1smetainline"
    flags = wire.LIVE | wire.PENDING | wire.HAS_BLOBS
    accept = wire.Accept(RANGE, b"a/b", old, flags, 6, 9, DIGEST, 2, 4)
    tombstone = wire.Accept(RANGE, b"t", old, wire.TOMBSTONE, 0, 0, DIGEST, 0, 0)
    after_register: dict[int, object] = {
        wire.PREPARE: wire.Prepare(RANGE, b"a/b", new, wire.WANT_ALL),
        wire.PREPARE_SERIES: wire.PrepareSeries(RANGE, b"x", b"y", new),
        wire.ACCEPT_ALL: ([wire.encode(tombstone)], [0]),
        wire.READ: wire.Read(RANGE, b"a/b", 0, wire.WANT_ALL, 0),
        wire.FENCE: wire.Fence(RANGE, 1, 0),
        wire.LIST: wire.ListCall(RANGE, 0, 0, b"a", b"/", b"a", b"z", 9, reverse=False),
        wire.STATS: wire.StatsCall([RANGE], [0]),
        wire.EXPIRED: wire.ExpiredCall(10, 9),
        wire.RANGES: (b"", 9, None, True),
        wire.PENDING_CHANGES: (9, b"", RANGE, 1, 0),
        wire.RANGE_PARTITIONS: (b"", 9),
        wire.CHANGED_TALLIES: ((0, 0), {-1: [0, 1, 2, 3]}),
        wire.FLOOR: (RANGE, 0, new, b""),
        wire.TOMBSTONES: (RANGE, 0, b"", new),
        wire.RECLAIM: (RANGE, 0, [(b"a/b", old)], new),
        wire.BEGIN_SWEEP: (1,),
        wire.REFERENCES: (0, False, b""),
        wire.RANGE_LOAD: (RANGE,),
        wire.SCAN: (RANGE, 1, 0, b"", 9),
        wire.READ_BATCH: [wire.Read(RANGE, b"a/b", 0, wire.WANT_ALL, 0)],
        wire.READ_MANY: (RANGE, 0, 0, 0, [b"a/b"]),
    }
    after_blob: dict[int, object] = {
        wire.GET_BLOB: wire.GetBlob(BLOB, 0, 1, 2),
        wire.GET_BYTE_RANGES: wire.GetByteRanges([(BLOB, 0, 1, 2)]),
        wire.DROP_BLOBS: wire.DropBlobs([BLOB]),
        wire.DROP_PIECES: ([(BLOB, 0)],),
        wire.TOUCH: wire.TouchCall([BLOB]),
        wire.BLOBS: (b"", 9, None, 0, False),
        wire.PARTITION_BLOBS: (0, [0, 1, 2, 3], 9),
        wire.TALLIES: {0: [0, 1, 2, 3]},
        wire.DAMAGES: (9,),
        wire.LOW_SPACE: 5,
    }
    put = call(wire.PUT_BLOB, wire.PutBlob(BLOB, 0, RANGE, 4, DIGEST), b"data")
    scripts = [call(wire.ACCEPT, accept, value) + call(*item) for item in after_register.items()]
    scripts += [put + call(*item) for item in after_blob.items()]
    join_request = wire.encode((b"secret", {"name": "node"}, b"key", ["/disk"], 1, False))
    scripts += [call(wire.ACCEPT, accept, value + FILLER), call(wire.STATUS, 0, join_request)]
    return [b"\x81" + script for script in scripts] + [b"\x80" + _frames(scripts[0])]


def _frames(script: bytes) -> bytes:
    stream = b""
    for number, encoded in enumerate(filter(None, script.split(CALL))):
        head, _, body = encoded[1:].partition(BODY)
        body = body.replace(FILLER, bytes(50_000), 3)
        head = head.replace(DIGEST, wire.digest_of(body))
        frame = Frame(number, encoded[0], 0, 0, EPOCH.number, head, body)
        stream += framing.encode_header(frame) + head + body
    return stream


def _parse(stream: bytes) -> list[Frame]:
    """Return the leading complete frames, as the reference for the incremental parser."""
    frames = []
    while len(stream) >= framing.HEADER_BYTES:
        fields = framing.HEADER.unpack_from(stream)
        head_bytes, body_bytes, number, epoch, device, operation, status = fields
        stream, end = stream[framing.HEADER_BYTES :], head_bytes + body_bytes
        if end > len(stream) or head_bytes > limits.FRAME_HEAD_BYTES_MAX:
            break
        head, body, stream = stream[:head_bytes], stream[head_bytes:end], stream[end:]
        frames.append(Frame(number, operation, status, device, epoch, head, body))
    return frames


def check(mode: int, data: bytes) -> bool:
    stream = _frames(data) if mode & REPAIR else data
    for frame in _parse(stream):
        with contextlib.suppress(Corrupt):  # The node daemon decodes this before authentication.
            node_wire.decode(frame.body, node_wire.JoinRequest)
    return run(lambda world: _serve(world, mode, stream))


async def _serve(world: World, mode: int, stream: bytes) -> bool:
    env, disk = world.env(), DiskState(world.rng, world.faults)
    device = Device(env, SimDisk(disk), MemoryIndex(), IDENTITY)
    server = ObjectServer(env, KEY, {0: device}, Placement(EPOCH, lambda _: None))
    calls: list[Frame] = []

    def handle(connection: ServerConnection, frame: Frame) -> None:
        calls.append(frame._replace(body=bytes(frame.body)))
        server.handle(connection, frame)

    server.frames.handler = handle
    transport = MemoryTransport(ServerConnection(server.frames))
    if not mode & WITHOUT_KEY:
        nonce = framing.read_hello(bytes(transport.output))
        await transport.deliver([framing.client_proof(KEY, nonce, bytes(framing.NONCE_BYTES))])
    transport.output.clear()
    await transport.deliver(split(stream, (mode >> 2) or len(stream)))
    await asyncio.sleep(60)
    assert calls == ([] if mode & WITHOUT_KEY else _parse(stream))
    replies = _parse(bytes(transport.output))
    if not transport.is_closing():
        assert sorted(reply.call for reply in replies) == sorted(frame.call for frame in calls)
    assert not device.broken, "a call has stopped the device"
    device.commit_index()
    rebuilt = Device(env, SimDisk(disk), MemoryIndex(), IDENTITY)
    assert registers_of(rebuilt) == registers_of(device)
    assert rebuilt.blob_count == device.blob_count
    return {reply.status for reply in replies} == {wire.OK}
