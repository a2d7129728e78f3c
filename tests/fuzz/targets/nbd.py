"""An NBD connection from handshake to disconnect. The mode selects the export and piece size."""

from __future__ import annotations

import struct
from collections import Counter
from pathlib import Path

from blockd.nbd import wire
from blockd.nbd.export import Export
from blockd.nbd.negotiation import ALLOCATION, CHANGED_SINCE
from blockd.nbd.server import Handshake, NbdServer
from blockd.nbd.wire import Command, Flag, Option
from tests.fuzz.harness import split
from tests.fuzz.transport import MemoryTransport
from tests.support.virtual_time import run
from volume.memory import MemoryVolumes

SIZE = 64 << 10
CONTENTS = (b"\1" * 4096).ljust(SIZE, b"\0")
READ_ONLY = 1
PRIVATE = "the description of another tenant's export"


def _option(option: int, data: bytes = b"") -> bytes:
    return wire.OPTION.pack(wire.OPTION_MAGIC, option, len(data)) + data


def _text(text: str) -> bytes:
    return len(text).to_bytes(4) + text.encode()


def _requests(layout: struct.Struct, magic: int, write_flags: int) -> bytes:
    commands = [command for command in Command if command not in {Command.WRITE, Command.DISC}]
    requests = [layout.pack(magic, write_flags, Command.WRITE, 1, 4094, 4) + b"data"]
    for command in [*commands, Command.DISC]:
        length = 0 if command == Command.FLUSH else 5000
        requests.append(layout.pack(magic, 0, command, command, length, length))
    return b"".join(requests)


def seeds() -> list[bytes]:
    contexts = _text("v") + (2).to_bytes(4) + _text(ALLOCATION) + _text(CHANGED_SINCE + "s")
    go = _option(Option.SET_META_CONTEXT, contexts) + _option(Option.GO, _text("v") + b"\0\1\0\2")
    compact = _requests(wire.REQUEST, wire.REQUEST_MAGIC, 0)
    extended = _requests(wire.EXTENDED_REQUEST, wire.EXTENDED_REQUEST_MAGIC, Flag.PAYLOAD_LEN)
    sessions = (
        _option(Option.LIST) + _option(Option.EXPORT_NAME, b"v") + compact,
        _option(Option.STRUCTURED_REPLY) + go + compact,
        _option(Option.EXTENDED_HEADERS) + go + extended,
    )
    return [bytes([mode, 0, 0, 0, 3]) + session for mode in (60, 61) for session in sessions]


def check(mode: int, data: bytes) -> bool:
    unsplit = run(lambda _: _serve(mode, [data]))
    pieces = run(lambda _: _serve(mode, split(data, mode >> 1)))
    if unsplit is None or pieces is None:
        return False
    # Requests run concurrently, so only the set of replies is fixed, and not their order or data.
    assert unsplit == pieces, "the replies depend on the packet sizes"
    return len(unsplit) == len(Command) - 1


class _Client(MemoryTransport):
    """A connection that counts the replies of the transmission phase by cookie."""

    def __init__(self, handshake: Handshake) -> None:
        self.cookies: Counter[bytes] = Counter()
        self.aborted = False
        super().__init__(handshake)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        super().write(data)
        magics = wire.SIMPLE_REPLY_MAGIC, wire.STRUCTURED_REPLY_MAGIC, wire.EXTENDED_REPLY_MAGIC
        if isinstance(data, bytes) and int.from_bytes(data[:4]) in magics:
            self.cookies[data[8:16]] += not self.is_closing()

    def abort(self) -> None:
        self.aborted = True
        self.close()


async def _serve(mode: int, pieces: list[bytes]) -> Counter[bytes] | None:
    """Return the reply counts by cookie, or None if the server aborted the connection."""
    volumes = MemoryVolumes(lambda: 0)
    await volumes.create("v", SIZE)
    disk = await volumes.attach("v", "fuzzer")
    await disk.write(0, CONTENTS[:4096], durable=True)
    snapshot = await volumes.snapshot("v", "s")
    view = await volumes.view("v", snapshot_id="s")
    server = NbdServer(Path("/nonexistent"))
    served = view if mode & READ_ONLY else disk
    server._exports["v"] = Export("v", "v", served, "own", {"s": snapshot.position})
    server._exports["w"] = Export("w", "w", disk, PRIVATE)
    server._sessions = {"v": set(), "w": set()}
    client = _Client(Handshake(server, only="v"))
    await client.deliver(pieces)
    assert not server.client_count("w")
    await client.finish()
    assert not server.client_count("v")
    assert not server.handshakes
    assert PRIVATE.encode() not in client.output
    assert disk.size == SIZE
    assert bytes(await (disk if mode & READ_ONLY else view).read(0, SIZE)) == CONTENTS
    return None if client.aborted else client.cookies
