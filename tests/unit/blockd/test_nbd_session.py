"""Tests of NBD over a real socket: unusual requests, limits and disconnects."""

from __future__ import annotations

import asyncio
import os
import struct
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from blockd.contract import Limits
from blockd.nbd import transmission, wire
from blockd.nbd.export import Export, Throttle
from blockd.nbd.negotiation import ALLOCATION, CHANGED_SINCE
from blockd.nbd.server import NbdServer
from blockd.nbd.wire import Chunk, Command, Error, Flag, Option, Reply
from tests.unit.blockd.nbd_client import NbdClient, encode_context_queries, encode_string
from tests.unit.blockd.write_through_disk import WriteThroughDisk
from volume.contract import Disk
from volume.memory import MemoryVolumes

SIZE = 8 << 20


class Harness:
    """Server that exports volume `v`, which has snapshot `s`.

    The volume's first 4096 bytes are ones.
    """

    def __init__(self, root: Path) -> None:
        self.volumes = MemoryVolumes(lambda: 0)
        self.server = NbdServer(root)
        self.export: Export
        self.path: Path
        self.disk: Disk

    async def start(self, *, read_only: bool = False) -> None:
        await self.volumes.create("v", SIZE)
        self.disk = await self.volumes.attach("v", "test")
        await self.disk.write(0, b"\1" * 4096)
        await self.disk.flush()
        snapshot = await self.volumes.snapshot("v", "s")
        if read_only:
            self.disk = await self.volumes.view("v", snapshot_id="s")
        self.export = Export("v", "v", self.disk, snapshots={"s": snapshot.position})
        self.path = await self.server.add(self.export)

    async def client(self, *, extended: bool = False, structured: bool = True) -> NbdClient:
        client = await NbdClient.connect(self.path)
        await client.go("v", extended=extended, structured=structured)
        return client


def on_harness(
    root: Path, work: Callable[[Harness], Awaitable[None]], *, read_only: bool = False
) -> None:
    async def body() -> None:
        harness = Harness(root)
        await harness.start(read_only=read_only)
        async with asyncio.timeout(30):
            await work(harness)
            await harness.server.close()

    asyncio.run(body())


@pytest.mark.parametrize("extended", [False, True])
def test_commands_work_with_compact_and_extended_headers(tmp_path: Path, extended: bool) -> None:
    """Writes may be unaligned, and holes are returned as hole chunks."""

    async def work(harness: Harness) -> None:
        client = await harness.client(extended=extended)
        assert (await client.write(1000, b"abc" * 500, Flag.FUA)).error == 0
        assert await client.read(999, 1502) == b"\1" + b"abc" * 500 + b"\1"
        hole = await client.request(Command.READ, 1 << 20, 4096)
        assert [kind for kind, _ in hole.chunks] == [Chunk.OFFSET_HOLE]
        assert (await client.request(Command.WRITE_ZEROES, 0, 2048)).error == 0
        assert (await client.request(Command.TRIM, 2048, 512, flags=Flag.FUA)).error == 0
        assert await client.read(0, 2560) == bytes(2560)
        assert (await client.request(Command.CACHE, 0, SIZE)).error == 0
        assert (await client.request(Command.FLUSH)).error == 0
        client.send(Command.DISC)
        assert await client.is_closed()

    on_harness(tmp_path, work)


def test_extended_write_without_the_payload_flag_is_accepted(tmp_path: Path) -> None:
    async def work(harness: Harness) -> None:
        client = await harness.client(extended=True)
        header = wire.EXTENDED_REQUEST.pack(wire.EXTENDED_REQUEST_MAGIC, 0, Command.WRITE, 7, 0, 4)
        client.writer.write(header + b"QEMU")
        cookie, reply = await client.receive()
        assert (cookie, reply.error) == (7, 0)
        assert await client.read(0, 4) == b"QEMU"

    on_harness(tmp_path, work)


def test_simple_replies_for_old_clients(tmp_path: Path) -> None:
    """A simple reply is 16 bytes, followed by the data on success."""

    async def work(harness: Harness) -> None:
        client = await harness.client(structured=False)
        for offset, expected_error in ((0, Error.OK), (SIZE, Error.EINVAL)):
            cookie = client.send(Command.READ, offset, 16)
            head = await client.reader.readexactly(wire.SIMPLE_REPLY.size)
            assert wire.SIMPLE_REPLY.unpack(head) == (
                wire.SIMPLE_REPLY_MAGIC,
                expected_error,
                cookie,
            )
            if expected_error == Error.OK:
                assert await client.reader.readexactly(16) == b"\1" * 16
        client.close()

    on_harness(tmp_path, work)


@pytest.mark.parametrize(
    ("command", "offset", "length", "flags", "wanted"),
    [
        (Command.READ, SIZE - 10, 11, 0, Error.EINVAL),
        (Command.READ, 1 << 63, 11, 0, Error.EINVAL),
        (Command.READ, 0, 0, 0, Error.EINVAL),
        (Command.READ, 0, 16, Flag.NO_HOLE, Error.EINVAL),
        (Command.FLUSH, 0, 0, Flag.FUA, Error.OK),
        (Command.TRIM, SIZE, 1, 0, Error.ENOSPC),
        (Command.WRITE_ZEROES, SIZE - 1, 2, 0, Error.ENOSPC),
        (Command.WRITE_ZEROES, 0, 512, Flag.FAST_ZERO | Flag.NO_HOLE, Error.ENOTSUP),
        (Command.FLUSH, 0, 1, 0, Error.EINVAL),
        (Command.BLOCK_STATUS, 0, 512, 0, Error.EINVAL),
        (Command.DISC + 40, 0, 1, 0, Error.EINVAL),
        (Command.CACHE, 0, SIZE + 1, 0, Error.EINVAL),
        (Command.TRIM, 0, 512, 1 << 9, Error.EINVAL),
    ],
)
def test_invalid_requests_fail_without_ending_the_session(
    tmp_path: Path, command: int, offset: int, length: int, flags: int, wanted: int
) -> None:
    """Each request gets the error number that the protocol specifies."""

    async def work(harness: Harness) -> None:
        client = await harness.client()
        assert (await client.request(command, offset, length, flags=flags)).error == wanted
        assert await client.read(0, 4) == b"\1\1\1\1"
        client.close()

    on_harness(tmp_path, work)


def test_payload_of_out_of_range_write_is_discarded(tmp_path: Path) -> None:
    """The payload must not be parsed as the next request."""

    async def work(harness: Harness) -> None:
        client = await harness.client()
        assert (await client.write(SIZE - 2, b"abcd")).error == Error.ENOSPC
        assert await client.read(0, 2) == b"\1\1"
        client.close()

    on_harness(tmp_path, work)


def test_oversized_read_fails_and_oversized_write_disconnects(tmp_path: Path) -> None:
    """A client cannot make the server allocate more than the maximum payload."""

    async def work(harness: Harness) -> None:
        await harness.disk.resize(1 << 30)
        client = await harness.client()
        too_much = wire.PAYLOAD_BYTES_MAX + 1
        assert (await client.request(Command.READ, 0, too_much)).error == Error.EOVERFLOW
        client.send(Command.WRITE, 0, too_much)
        assert await client.is_closed()

    on_harness(tmp_path, work)


def test_bad_magic_or_partial_header_ends_the_session(tmp_path: Path) -> None:
    """Other sessions are unaffected."""

    async def work(harness: Harness) -> None:
        good = await harness.client()
        bad = await harness.client()
        bad.writer.write(b"\0" * wire.REQUEST.size)
        assert await bad.is_closed()
        half = await harness.client()
        half.writer.write(struct.pack(">I", wire.REQUEST_MAGIC))
        half.writer.write_eof()
        assert await half.is_closed()
        assert await good.read(0, 1) == b"\1"
        good.close()

    on_harness(tmp_path, work)


def test_read_only_export_rejects_modifications(tmp_path: Path) -> None:
    """Write, write-zeroes and trim fail with EPERM, but flush is allowed."""

    async def work(harness: Harness) -> None:
        client = await harness.client()
        assert (await client.write(0, b"x")).error == Error.EPERM
        for command in (Command.TRIM, Command.WRITE_ZEROES):
            assert (await client.request(command, 0, 512)).error == Error.EPERM
        assert (await client.request(Command.FLUSH)).error == 0
        assert await client.read(0, 1) == b"\1"
        client.close()

    on_harness(tmp_path, work, read_only=True)


@pytest.mark.parametrize("extended", [False, True])
def test_block_status_reports_holes_and_changes(tmp_path: Path, extended: bool) -> None:
    """Each negotiated context is reported. REQ_ONE returns only the first extent."""

    async def work(harness: Harness) -> None:
        await harness.disk.write(8192, b"\2" * 4096)
        client = await NbdClient.connect(harness.path)
        option = Option.EXTENDED_HEADERS if extended else Option.STRUCTURED_REPLY
        await client.option(option)
        names = (ALLOCATION, CHANGED_SINCE + "s", "unknown:x")
        replies = await client.option(Option.SET_META_CONTEXT, encode_context_queries("v", *names))
        context_ids = {
            option_reply.data[4:].decode(): option_reply.data[:4] for option_reply in replies[:-1]
        }
        assert list(context_ids) == [ALLOCATION, CHANGED_SINCE + "s"]
        await client.option(Option.GO, encode_string("v") + b"\0\0")
        client.structured, client.extended = True, extended
        runs: dict[str, list[tuple[int, int]]] = {}
        for flags in (0, Flag.REQ_ONE):
            reply = await client.request(Command.BLOCK_STATUS, 0, 1 << 20, flags=flags)
            for name, (_, payload) in zip(context_ids, reply.chunks, strict=True):
                assert payload[:4] == context_ids[name]
                pair = ">QQ" if extended else ">II"
                extents = list(struct.iter_unpack(pair, payload[8 if extended else 4 :]))
                runs.setdefault(name, extents)
                assert flags == 0 or extents == runs[name][:1]
        hole = wire.STATE_HOLE | wire.STATE_ZERO
        rest = (1 << 20) - 12288
        assert runs[ALLOCATION] == [(4096, 0), (4096, hole), (4096, 0), (rest, hole)]
        assert runs[CHANGED_SINCE + "s"] == [(8192, 0), (4096, wire.STATE_DIRTY), (rest, 0)]
        client.close()

    on_harness(tmp_path, work)


def test_contexts_are_listed_by_name_and_by_namespace(tmp_path: Path) -> None:
    """A list request without queries returns all contexts."""

    async def work(harness: Harness) -> None:
        client = await NbdClient.connect(harness.path)
        for context_queries, expected in (
            ((), [ALLOCATION, CHANGED_SINCE + "s"]),
            (("base:",), [ALLOCATION]),
            ((CHANGED_SINCE + "s",), [CHANGED_SINCE + "s"]),
            (("other:",), []),
        ):
            replies = await client.option(
                Option.LIST_META_CONTEXT, encode_context_queries("v", *context_queries)
            )
            assert [listed.data[4:].decode() for listed in replies[:-1]] == expected
        (set_reply,) = await client.option(
            Option.SET_META_CONTEXT, encode_context_queries("v", ALLOCATION)
        )
        # Structured replies have not been negotiated.
        assert set_reply.kind == Reply.ERR_INVALID
        client.close()

    on_harness(tmp_path, work)


def test_export_socket_exposes_only_its_own_export(tmp_path: Path) -> None:
    """Other exports are neither listed nor reachable by name."""

    async def work(harness: Harness) -> None:
        await harness.volumes.create("w", SIZE)
        other = await harness.volumes.attach("w", "test")
        await harness.server.add(Export("w", "w", other))
        client = await NbdClient.connect(harness.path)
        listed = await client.option(Option.LIST)
        assert [option_reply.data[4:] for option_reply in listed[:-1]] == [b"v"]
        (error_reply,) = await client.option(Option.INFO, encode_string("w") + b"\0\0")
        assert error_reply.kind == Reply.ERR_UNKNOWN
        client.send_option(Option.EXPORT_NAME, b"w")
        assert await client.is_closed()

    on_harness(tmp_path, work)


def test_disconnect_leaves_no_partial_writes(tmp_path: Path) -> None:
    """A partly received write is not applied, and the export can be removed at once."""

    async def work(harness: Harness) -> None:
        client = await harness.client()
        for number in range(64):
            client.send(Command.WRITE, 65536 + number * 4096, 4096, bytes([number + 1]) * 4096)
        client.send(Command.WRITE, 4 << 20, 4096, b"half")
        await client.writer.drain()
        client.writer.transport.abort()
        await harness.server.remove("v")
        data = await harness.disk.read(65536, 64 * 4096)
        for number in range(64):
            block = data[number * 4096 : number * 4096 + 4096]
            assert block in {bytes(4096), bytes([number + 1]) * 4096}
        assert await harness.disk.read(4 << 20, 4096) == bytes(4096)

    on_harness(tmp_path, work)


def test_write_is_acknowledged_when_the_disk_signals(tmp_path: Path) -> None:
    """Other requests complete meanwhile, and an early disconnect leaks nothing."""

    async def work(harness: Harness) -> None:
        disk: Any = harness.disk
        disk.__class__ = WriteThroughDisk
        client = await harness.client()
        first = client.send(Command.WRITE, 0, 4096, b"a" * 4096)
        assert (await client.request(Command.FLUSH)).error == 0
        disk.acknowledge(True)
        assert (await client.receive())[0] == first
        client.send(Command.WRITE, 4096, 4096, b"b" * 4096)
        while await disk.read(4096, 1) != b"b":
            await asyncio.sleep(0)
        client.close()
        disk.acknowledge(False)
        await harness.server.remove("v")

    on_harness(tmp_path, work)


def test_requests_in_flight_are_bounded(tmp_path: Path) -> None:
    """The server stops reading at REQUESTS_MAX, and later answers every request."""

    async def work(harness: Harness) -> None:
        client = await harness.client()
        harness.export.hold()
        count = 3 * transmission.REQUESTS_MAX
        cookies = {client.send(Command.WRITE, n * 512, 512, bytes(512)) for n in range(count)}
        for _ in range(200):
            await asyncio.sleep(0)
        (session,) = harness.server._sessions["v"]
        assert len(session._in_flight) <= transmission.REQUESTS_MAX
        harness.export.release()
        replied = {(await client.receive())[0] for _ in range(count)}
        assert replied == cookies
        client.close()

    on_harness(tmp_path, work)


def test_requests_can_be_pipelined_behind_the_handshake(tmp_path: Path) -> None:
    """All are answered, although they exceed the request limit and the buffer."""

    async def work(harness: Harness) -> None:
        client = await NbdClient.connect(harness.path)
        name = encode_string("v") + struct.pack(">H", 0)
        head = wire.REQUEST_MAGIC, 0, Command.WRITE_ZEROES
        count = transmission.BUFFER_BYTES // wire.REQUEST.size + 2 * transmission.REQUESTS_MAX
        pipelined = b"".join(
            wire.REQUEST.pack(*head, cookie, 4096, 4096) for cookie in range(count)
        )
        go = wire.OPTION.pack(wire.OPTION_MAGIC, Option.GO, len(name)) + name
        client.writer.write(go + pipelined)
        assert (await client.answers(Option.GO))[-1].kind == Reply.ACK
        raw = await client.reader.readexactly(count * wire.SIMPLE_REPLY.size)
        replies = list(wire.SIMPLE_REPLY.iter_unpack(raw))
        assert {error for _, error, _ in replies} == {0}
        assert sorted(cookie for _, _, cookie in replies) == list(range(count))

    on_harness(tmp_path, work)


def test_removing_an_export_disconnects_its_clients(tmp_path: Path) -> None:
    """New connections to its socket fail as well."""

    async def work(harness: Harness) -> None:
        client = await harness.client()
        await harness.server.remove("v")
        assert await client.is_closed()
        with pytest.raises((FileNotFoundError, ConnectionRefusedError)):
            await NbdClient.connect(harness.path)

    on_harness(tmp_path, work)


@pytest.mark.parametrize("held", [True, False])
def test_held_or_throttled_export_is_removed_immediately(tmp_path: Path, held: bool) -> None:
    """A slow removal would block other opens on the node.

    Waiting writes were never acknowledged, so they can be dropped.
    """

    async def work(harness: Harness) -> None:
        if held:
            harness.export.hold()
        else:
            harness.export.set_limits(Limits(write_iops=1))
        client = await harness.client()
        for number in range(100):
            client.send(Command.WRITE, number * 4096, 4096, b"x" * 4096)
        last = client.send(Command.READ, 0, 1)
        while (await client.receive())[0] != last:
            pass
        await harness.server.remove("v")
        assert await harness.disk.read(99 * 4096, 4096) == bytes(4096)

    on_harness(tmp_path, work)


def test_qos_limits_throttle_requests(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """All connections of an attachment share its limits."""

    delays_s: list[float] = []

    class FrozenThrottle(Throttle):
        def delay_s(self, *, writing: bool, byte_count: int, now_s: float) -> float:
            delays_s.append(super().delay_s(writing=writing, byte_count=byte_count, now_s=1.0))
            return 3600 if delays_s[-1] > 0 else 0

    monkeypatch.setattr("blockd.nbd.export.Throttle", FrozenThrottle)

    async def work(harness: Harness) -> None:
        harness.export.set_limits(Limits(write_iops=50))
        clients = [await harness.client(), await harness.client()]
        for number in range(50):
            await clients[number % 2].write(0, b"x")
        throttled = asyncio.create_task(clients[0].write(0, b"y"))
        while len(delays_s) == 50:
            await asyncio.sleep(0)
        assert delays_s == pytest.approx([0] * 50 + [1 / 50])
        for _ in range(10):
            await clients[1].read(0, 1)
        assert not throttled.done()
        throttled.cancel()
        for client in clients:
            client.close()

    on_harness(tmp_path, work)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root makes files of root's")
def test_export_sockets_belong_to_cloud_owner_when_run_as_root(tmp_path: Path) -> None:
    """`qemu-img` needs no `sudo` for the address that `ringstack volume export` prints."""
    os.chown(tmp_path, 65534, 65534)

    async def work(harness: Harness) -> None:
        stats = [
            path.stat()
            for path in (harness.path.parent, harness.path.resolve().parent, harness.path)
        ]
        assert [(stat.st_uid, stat.st_mode & 0o777) for stat in stats] == [
            (65534, 0o711),
            (65534, 0o700),  # This directory protects the socket.
            (65534, 0o666),
        ]

    on_harness(tmp_path / "nbd", work)
