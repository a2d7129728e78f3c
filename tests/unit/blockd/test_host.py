"""Tests of a node's exports: sharing, group snapshots and crash recovery."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from blockd.agent import wire
from blockd.agent.export_manager import ExportManager
from blockd.agent.exports_file import read_exports_file
from blockd.agent.main import last_port
from blockd.agent.rpc import DaemonExports, RpcServer
from blockd.agent.spool import Spool
from blockd.agent.wire import OpenCall, RelayCall
from blockd.contract import Limits
from blockd.nbd import sockets
from blockd.nbd.server import tls_settings
from blockd.nbd.wire import Command, Error
from core.errors import Conflict, Corrupt, NotFound, Refused, RingstackError, Unavailable
from core.real import RealEnv
from core.rpc.frame import Frame
from core.rpc.link import Link
from core.rpc.wire_error import error_of, failure_of
from tests.unit.blockd.nbd_client import NbdClient
from tests.unit.blockd.node import MIB, Node, on_node
from volume.memory import MemoryVolumes

KEY = b"k" * 32


async def lose_writes_since(volumes: MemoryVolumes, snapshot_id: str) -> None:
    """Simulate losing unflushed writes in a crash, without changing the owner."""
    owner = (await volumes.describe("v")).owner
    await volumes.revert("v", snapshot_id)
    await volumes.attach("v", owner)


def test_attachments_of_a_volume_share_its_writer(tmp_path: Path) -> None:
    """Attachments see each other's writes, read-only is enforced, open is idempotent."""

    async def work(node: Node) -> None:
        first = await node.host.open(OpenCall("a", "v"))
        assert await node.host.open(OpenCall("a", "v")) == first
        await node.host.open(OpenCall("b", "v", read_only=True))
        a, b = await node.client("a"), await node.client("b")
        await a.write(0, b"hello")
        assert await b.read(0, 5) == b"hello"
        assert (await b.write(0, b"no")).error == Error.EPERM
        with pytest.raises(Conflict):
            await node.host.open(OpenCall("a", "w"))
        await node.host.close("a")
        assert await a.is_closed()
        assert await b.read(0, 5) == b"hello"
        await node.host.close("b")
        await node.host.close("b")
        assert node.host.rows() == ()
        view = await node.volumes.view("v")
        assert await view.read(0, 5) == b"hello"

    on_node(tmp_path, work)


def test_failed_open_leaves_no_export(tmp_path: Path) -> None:
    """Missing volumes and names that are unsafe as paths are rejected."""

    async def work(node: Node) -> None:
        with pytest.raises(NotFound):
            await node.host.open(OpenCall("a", "absent"))
        with pytest.raises(NotFound):
            await node.host.open(OpenCall("a", "v", snapshot_id="absent"))
        for name in ("", "../x", "a/b", "a" * 65, "a\0", "é"):
            with pytest.raises(Refused):
                await node.host.open(OpenCall(name, "v"))
        assert node.host.rows() == ()
        await node.host.open(OpenCall("a", "v"))

    on_node(tmp_path, work)


def test_writer_replaces_the_relay_of_a_live_migration(tmp_path: Path) -> None:
    """The socket keeps its path, and late or repeated calls change nothing."""

    async def work(source: Node) -> None:
        target = Node(tmp_path / "target", source.volumes)
        target.host = ExportManager(
            lambda: source.volumes,
            target.server,
            target.root / "exports.json",
            node="n2",
            key=b"key",
        )
        target.root.mkdir(exist_ok=True)
        port = await source.server.listen("127.0.0.1", 0, tls_settings(None))
        await source.host.open(OpenCall("a", "v"))
        await target.host.relay(RelayCall("a", "127.0.0.1", port))
        relayed = await target.client("a")
        with pytest.raises(Unavailable):
            await target.host.open(OpenCall("a", "v", after="an earlier writer"))
        for node in (source, target):
            await node.host.close_unused("a")
        await relayed.write(0, b"hello")

        await target.host.open(
            OpenCall("a", "v", after=(await source.volumes.describe("v")).writer)
        )
        assert await relayed.is_closed()
        for node in (source, target):
            await node.host.close_unused("a")
        assert await (await target.client("a")).read(0, 5) == b"hello"
        assert source.host.rows() == ()
        await target.host.stop()

    on_node(tmp_path, work)


def test_export_is_dropped_when_volume_is_attached_elsewhere(tmp_path: Path) -> None:
    """Its clients are disconnected, but other volumes and snapshot views remain."""

    async def work(node: Node) -> None:
        for name, volume in (("a", "v"), ("b", "w")):
            await node.host.open(OpenCall(name, volume))
        await node.volumes.snapshot("v", "s")
        await node.host.open(OpenCall("view", "v", snapshot_id="s"))
        a = await node.client("a")
        await node.volumes.attach("v", "another node")
        await node.host.drop_lost()
        assert await a.is_closed()
        assert [row.name for row in node.host.rows()] == ["b", "view"]
        assert node.server.fence_marks.names() == {"a"}
        await node.host.open(OpenCall("a", "v"))
        await node.client("b")
        for name in ("a", "b"):
            await node.host.close(name)
        assert node.server.fence_marks.names() == {"b"}  # Only `b` was closed while in use.

    on_node(tmp_path, work)


def test_relay_exposes_remote_export_on_local_socket(tmp_path: Path) -> None:
    """The relay reaches only that export, and is restored after a restart."""

    async def work(node: Node) -> None:
        remote = Node(tmp_path / "far", node.volumes)
        port = await remote.server.listen("127.0.0.1", 0, tls_settings(None))
        for name, volume in (("a", "v"), ("b", "w")):
            await remote.host.open(OpenCall(name, volume))
        call = RelayCall("a", "127.0.0.1", port)
        info = await node.host.relay(call)
        assert await node.host.relay(call) == info
        relayed, direct = await node.client("a"), await remote.client("a")
        await relayed.write(0, b"hello" * 100_000)
        assert await direct.read(0, 500_000) == b"hello" * 100_000
        assert await relayed.read(0, 500_000) == b"hello" * 100_000
        other = await NbdClient.connect(node.server.socket("a"))
        with pytest.raises(AssertionError):
            await other.go("b")
        with pytest.raises(Conflict):
            await remote.host.relay(call)
        restarted = Node(node.root, node.volumes)
        await node.host.stop()
        assert await relayed.is_closed()
        await restarted.host.restore()
        assert await (await restarted.client("a")).read(0, 5) == b"hello"
        await restarted.host.close("a")
        assert not restarted.server.socket("a").exists()
        await remote.host.stop()

    for name in ("near", "far"):
        (tmp_path / name).mkdir()
    on_node(tmp_path / "near", work)


def test_remote_client_writes_are_durable_when_acknowledged(tmp_path: Path) -> None:
    """A remote client survives this node's crash, so its writes must be durable.

    A local client's writes stay unflushed until it flushes.
    """

    async def work(node: Node) -> None:
        remote = Node(tmp_path / "far", node.volumes)
        port = await remote.server.listen("127.0.0.1", 0, tls_settings(None))
        await remote.host.open(OpenCall("a", "v"))
        await node.host.relay(RelayCall("a", "127.0.0.1", port))
        for client, is_durable in (
            (await node.client("a"), True),
            (await remote.client("a"), False),
        ):
            assert (await client.write(0, b"answered")).error == 0
            assert (await client.request(Command.WRITE_ZEROES, 0, 4096)).error == 0
            journals = (remote.root / "spool").glob("*/v")
            unflushed = [record for journal in journals for record in Spool(journal).records()]
            assert (not unflushed) == is_durable
        await remote.host.stop()

    for name in ("near", "far"):
        (tmp_path / name).mkdir()
    on_node(tmp_path / "near", work)


def test_writes_wait_while_volumes_are_held(tmp_path: Path) -> None:
    """Writes resume on release. Releasing a volume that is not held raises Conflict."""

    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v"))
        client, other = await node.client("a"), await node.client("a")
        node.host.hold(("v",))
        # The snapshot takes and releases its own hold.
        await node.host.snapshot([("v", "s")])
        writing = asyncio.ensure_future(client.write(0, b"late"))
        for _ in range(20):
            await asyncio.sleep(0)
        assert not writing.done()
        assert await other.read(0, 4) == bytes(4)
        node.host.release(("v",))
        await writing
        with pytest.raises(Conflict):
            node.host.release(("v",))

    on_node(tmp_path, work)


def test_exports_are_restored_after_daemon_is_killed(tmp_path: Path) -> None:
    """Names and secrets are preserved. A deleted volume does not block the others."""

    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v", limits=Limits(total_iops=1000)))
        await node.host.open(OpenCall("b", "w"))
        client = await node.client("a")
        await client.write(0, b"kept", 1)
        await node.server.close()  # Simulate a kill: the disks are not closed.
        await node.volumes.delete("w")
        restarted = Node(node.root, node.volumes)
        await restarted.host.restore()
        assert [row.name for row in restarted.host.rows()] == ["a"]
        assert restarted.host.secret("a") == node.host.secret("a")
        client = await restarted.client("a")
        assert await client.read(0, 4) == b"kept"
        export = restarted.server.export("a")
        assert export is not None
        assert export.limits == Limits(total_iops=1000)
        await restarted.host.stop()

    on_node(tmp_path, work)


def test_snapshots_are_rejected_until_spool_is_replayed(tmp_path: Path) -> None:
    """After a kill, writes wait in the spool, so the volume must not appear flushed."""

    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v"))
        await (await node.client("a")).write(0, b"late")
        await node.server.close()  # Simulate a kill: the disks are not closed.
        restarted = Node(node.root, node.volumes)
        with pytest.raises(Unavailable):
            await restarted.host.flush(["v"])
        with pytest.raises(Unavailable):
            await restarted.host.snapshot([("w", "s"), ("v", "s")])
        with pytest.raises(Unavailable):
            restarted.host.hold(["v"])
        with pytest.raises(Unavailable):
            await restarted.host.resize("v", 2 * MIB)
        await restarted.host.flush(["w"])
        await restarted.host.restore()
        await restarted.host.snapshot([("w", "s"), ("v", "s")])
        await restarted.host.stop()

    on_node(tmp_path, work)


def test_open_before_restore_keeps_spooled_writes(tmp_path: Path) -> None:
    """After a kill, either the same export or another of its volume may open first."""

    async def work(node: Node) -> None:
        for number, first in enumerate(("a", "b")):
            await node.host.open(OpenCall("a", "v"))
            before = await node.volumes.snapshot("v", f"s{number}")
            await (await node.client("a")).write(0, first.encode())
            await node.server.close()  # Simulate a kill: the disks are not closed.
            await lose_writes_since(node.volumes, before.id)
            restarted = Node(node.root, node.volumes)
            await restarted.host.open(OpenCall(first, "v"))
            await restarted.host.restore()
            assert {row.name for row in restarted.host.rows()} == {"a", first}
            assert await (await restarted.client("a")).read(0, 1) == first.encode()
            for name in ("a", "b"):
                await restarted.host.close(name)
            node = restarted

    on_node(tmp_path, work)


def test_group_snapshot_preserves_write_order(tmp_path: Path) -> None:
    """A snapshot never has a write to one volume without an earlier one to the other."""

    async def work(node: Node) -> None:
        for name, volume in (("a", "v"), ("b", "w")):
            await node.host.open(OpenCall(name, volume))
        a, b = await node.client("a"), await node.client("b")
        stop = asyncio.Event()

        async def write() -> int:
            number = 0
            while not stop.is_set():
                number += 1
                await a.write(0, number.to_bytes(8, "big"))
                await b.write(0, number.to_bytes(8, "big"))
            return number

        writer = asyncio.create_task(write())
        for cut in range(20):
            await asyncio.sleep(0)
            await node.host.snapshot([("v", f"s{cut}"), ("w", f"s{cut}")])
            first, second = [
                int.from_bytes(
                    await (await node.volumes.view(v, snapshot_id=f"s{cut}")).read(0, 8), "big"
                )
                for v in ("v", "w")
            ]
            assert second <= first <= second + 1
        stop.set()
        assert await writer > 1

    on_node(tmp_path, work)


def test_resize_is_visible_to_clients(tmp_path: Path) -> None:
    """A volume that is not exported can also grow. Shrinking is rejected."""

    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v"))
        client = await node.client("a")
        await node.host.resize("v", 2 * MIB)
        await node.host.resize("w", 3 * MIB)
        assert await client.read(2 * MIB - 4, 4) == bytes(4)
        assert (await client.request(Command.READ, 2 * MIB, 1)).error == Error.EINVAL
        assert (await node.volumes.describe("w")).size == 3 * MIB
        with pytest.raises(Conflict):
            await node.host.resize("v", MIB)

    on_node(tmp_path, work)


def test_control_socket_carries_calls_and_errors(tmp_path: Path) -> None:
    """Clients with the wrong key cannot connect, and malformed calls are rejected."""

    async def work(node: Node) -> None:
        env = RealEnv()
        calls = RpcServer(env, KEY, node.host)
        address = f"unix:{tmp_path}/control.sock"
        await calls.frames.listen(address)
        exports = DaemonExports(env, address, KEY)
        exports.start()
        info = await exports.open("v", "a", read_only=False, limits=Limits(write_iops=7))
        assert info.unix_socket == str(node.server.socket("a"))
        assert [row.volume_id for row in await exports.rows()] == ["v"]
        await exports.flush("v")
        await exports.resize("v", 2 * MIB)
        await exports.snapshot_together([("v", "s"), ("w", "s")])
        assert {snapshot.id for snapshot in (await node.volumes.describe("w")).snapshots} == {"s"}
        with pytest.raises(NotFound) as caught:
            await exports.open("absent", "b", read_only=False, limits=Limits())
        assert caught.value.code == "NoSuchVolume"
        with pytest.raises(Conflict):
            await exports.resize("v", 1)
        link = Link(env, address, KEY)
        assert await link.wait_up(5)
        for operation, head in ((wire.OPEN, b"\xc1"), (wire.OPEN, b"\x80"), (200, b"")):
            reply: Frame = await link.request(operation, 0, head)
            assert reply.status == wire.BAD
        link.close()
        await exports.close("a")
        exports.stop()
        wrong_key_link = Link(env, address, b"x" * 32)
        assert not await wrong_key_link.wait_up(0.3)
        wrong_key_link.close()
        calls.frames.close()

    on_node(tmp_path, work)


@pytest.mark.parametrize(
    "error", [NotFound("A", "a"), Conflict("B", "b"), Refused("C", "c"), Unavailable("D", "d")]
)
def test_wire_error_preserves_type_code_and_message(error: RingstackError) -> None:
    decoded = error_of(failure_of(error))
    assert (type(decoded), decoded.code, decoded.message) == (
        type(error),
        error.code,
        error.message,
    )


def test_stale_disk_is_not_reused_after_attach_elsewhere(tmp_path: Path) -> None:
    """A new attachment reads the volume's current data, and the old export is closed."""

    async def work(node: Node) -> None:
        for number, attached_elsewhere in enumerate((True, False)):
            old, new = f"old{number}", f"new{number}"
            await node.host.open(OpenCall(old, "v"))
            client = await node.client(old)
            await client.write(0, b"old".ljust(9, b"\0"))
            if attached_elsewhere:
                other = await node.volumes.attach("v", "node n1")
                await other.write(0, b"new")
            else:
                await node.volumes.snapshot("v", "s")
                await client.write(0, b"old again")
                await node.volumes.revert("v", "s")
            await node.host.open(OpenCall(new, "v"))
            assert [row.name for row in node.host.rows()] == [new]
            assert await client.is_closed()
            client = await node.client(new)
            assert await client.read(0, 9) == (b"new" if attached_elsewhere else b"old").ljust(
                9, b"\0"
            )
            assert (await client.write(0, b"mine", 1)).error == 0
            await node.host.close(new)

    on_node(tmp_path, work)


def test_reopening_lost_export_attaches_again(tmp_path: Path) -> None:
    """This works even under the same export name."""

    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v"))
        client = await node.client("a")
        await client.write(0, b"old")
        await (await node.volumes.attach("v", "node n2")).write(0, b"new")
        await node.host.open(OpenCall("a", "v"))
        assert await client.is_closed()
        client = await node.client("a")
        assert await client.read(0, 3) == b"new"
        assert (await client.write(0, b"mine", 1)).error == 0

    on_node(tmp_path, work)


def test_delayed_open_does_not_steal_volume_from_another_node(tmp_path: Path) -> None:
    """A node that hung receives an old request after another node took the volume."""

    async def work(node: Node) -> None:
        old_writer = (await node.volumes.describe("v")).writer
        late = OpenCall("a", "v", after=old_writer)
        other = await node.volumes.attach("v", "another node")
        with pytest.raises(Unavailable, match="has a newer attachment"):
            await node.host.open(late)
        await other.write(0, b"x" * 4096)
        assert node.host.rows() == ()
        current_writer = (await node.volumes.describe("v")).writer
        await node.host.open(OpenCall("a", "v", after=current_writer))
        # This node now owns it.
        assert await node.host.open(late) == await node.host.open(OpenCall("a", "v"))

    on_node(tmp_path, work)


@pytest.mark.parametrize("taken", ["attached", "reverted", "made anew"])
def test_ended_attachment_is_not_restored_after_kill(tmp_path: Path, taken: str) -> None:
    """Neither its exports nor its spooled writes come back."""

    async def work(node: Node) -> None:
        await node.volumes.snapshot("v", "s")
        await node.host.open(OpenCall("a", "v"))
        await (await node.client("a")).write(0, b"old")
        await node.server.close()  # Simulate a kill: the disks are not closed.
        if taken == "attached":
            await (await node.volumes.attach("v", "node n1")).write(0, b"new")
        elif taken == "reverted":
            await node.volumes.revert("v", "s")
        else:
            await node.volumes.drop_snapshot("v", "s")
            await node.volumes.delete("v")
            await node.volumes.create("v", MIB)
        restarted = Node(node.root, node.volumes)
        await restarted.host.open(OpenCall("b", "v"))
        await restarted.host.restore()
        assert [row.name for row in restarted.host.rows()] == ["b"]
        expected = b"new" if taken == "attached" else bytes(3)
        assert await (await restarted.client("b")).read(0, 3) == expected
        await restarted.host.close("b")
        await Node(node.root, node.volumes).host.restore()

    on_node(tmp_path, work)


def test_closing_one_export_keeps_another_exports_writes(tmp_path: Path) -> None:
    """After a kill, one of two exports is closed before the volume is restored."""

    async def work(node: Node) -> None:
        for name in ("a", "b"):
            await node.host.open(OpenCall(name, "v"))
        durable = await node.volumes.snapshot("v", "s")
        await (await node.client("a")).write(0, b"kept")
        await node.server.close()  # Simulate a kill: the disks are not closed.
        await lose_writes_since(node.volumes, durable.id)
        restarted = Node(node.root, node.volumes)
        await restarted.host.close("b")
        await restarted.host.restore()
        assert await (await restarted.client("a")).read(0, 4) == b"kept"
        await restarted.host.stop()

    on_node(tmp_path, work)


def test_failed_volume_still_owned_is_reattached(tmp_path: Path) -> None:
    """Clients reconnect under the same name and find their acknowledged writes."""

    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v"))
        durable = await node.volumes.snapshot("v", "s")
        client = await node.client("a")
        await client.write(0, b"kept")
        await lose_writes_since(node.volumes, durable.id)
        assert (await client.write(0, b"lost")).error == Error.ESHUTDOWN
        await node.host.drop_lost()
        assert await client.is_closed()
        while not node.host.rows():
            await asyncio.sleep(0)
        assert await (await node.client("a")).read(0, 4) == b"kept"

    on_node(tmp_path, work)


def test_exports_are_unchanged_if_state_file_cannot_be_written(tmp_path: Path) -> None:
    """A failed close can be repeated later, and a failed open serves nothing."""

    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v"))
        path, aside = node.root / "exports.json", node.root / "aside"
        path.rename(aside)
        (path / "in the way").mkdir(parents=True)
        with pytest.raises(OSError, match="exports"):
            await node.host.close("a")
        with pytest.raises(OSError, match="exports"):
            await node.host.open(OpenCall("b", "w"))
        assert node.host.rows() == ()
        (path / "in the way").rmdir()
        path.rmdir()
        aside.rename(path)
        await node.host.close("a")
        assert Node(node.root, node.volumes).host.rows() == ()
        assert '"a"' not in path.read_text()

    on_node(tmp_path, work)


def test_exports_file_of_earlier_release_is_restored(tmp_path: Path) -> None:
    """The old format names no attachments, because the node itself was the owner."""

    async def work(node: Node) -> None:
        await node.volumes.attach("v", "node n1")
        path = node.root / "exports.json"
        path.write_text('{"exports": [{"name": "a", "volume_id": "v"}], "relays": []}')
        restarted = Node(node.root, node.volumes)
        await restarted.host.restore()
        assert [row.name for row in restarted.host.rows()] == ["a"]
        await restarted.host.stop()

    on_node(tmp_path, work)


@pytest.mark.parametrize("damage", [b"", b"\0" * 40, b'{"exports": [{"name": 5}]}'])
def test_damaged_exports_file_does_not_block_serving(tmp_path: Path, damage: bytes) -> None:
    """The file is moved aside, and a volume is served once it is attached again."""
    (tmp_path / "exports.json").write_bytes(damage)

    async def work(node: Node) -> None:
        assert (tmp_path / "exports.damaged").read_bytes() == damage
        await node.host.restore()
        await node.host.open(OpenCall("a", "v"))
        assert [row.name for row in node.host.rows()] == ["a"]

    on_node(tmp_path, work)


def test_damaged_port_file_falls_back_to_any_port(tmp_path: Path) -> None:
    for content, port in ((b"40123", 40123), (b"", 0), (b"\0\0", 0)):
        (tmp_path / "port").write_bytes(content)
        assert last_port(tmp_path / "port") == port
    assert last_port(tmp_path / "none") == 0


def test_single_bit_flip_in_exports_file_is_corrected(tmp_path: Path) -> None:
    """A corrupted attachment name would otherwise lose acknowledged, unflushed writes."""

    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v"))
        path = node.root / "exports.json"
        served, data = read_exports_file(path), path.read_bytes()
        for at, byte in enumerate(data):
            path.write_bytes(data[:at] + bytes((byte ^ 1 << at % 8,)) + data[at + 1 :])
            assert read_exports_file(path) == served

    on_node(tmp_path, work)


def test_spool_from_newer_release_is_preserved(tmp_path: Path) -> None:
    """The volume is not served, because its client relies on those writes."""

    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v"))
        await (await node.client("a")).write(0, b"hello")
        (file,) = (node.root / "spool").glob("*/v/1")
        newer = b"SPL4" + file.read_bytes()[4:]
        file.write_bytes(newer)
        restarted = Node(node.root, node.volumes)
        with pytest.raises(Corrupt, match="newer release"):
            await restarted.host.open(OpenCall("a", "v"))
        assert restarted.host.rows() == ()
        assert file.read_bytes() == newer

    on_node(tmp_path, work)


def test_stalled_volume_delays_no_other(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(node: Node) -> None:
        describe, is_stalled, resumed = node.volumes.describe, asyncio.Event(), asyncio.Event()

        async def stalling(volume_id: str) -> object:
            if volume_id == "v":
                is_stalled.set()
                await resumed.wait()
            return await describe(volume_id)

        monkeypatch.setattr(node.volumes, "describe", stalling)
        stalled = asyncio.gather(*(node.host.open(OpenCall(name, "v")) for name in "ab"))
        await is_stalled.wait()
        await node.host.open(OpenCall("c", "w"))
        await node.host.drop_lost()
        await node.host.close("c")
        resumed.set()
        await stalled
        assert node.server.names == ["a", "b"]

    on_node(tmp_path, work)


def test_permission_of_a_guest_lasts_until_its_export_is_closed(tmp_path: Path) -> None:
    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v"))
        address = node.server.socket("a")
        directory = address.resolve().parent
        assert directory.stat().st_mode & 0o777 == 0o700
        sockets.admit_group(address, os.getegid())
        await node.host.stop()
        restarted = Node(tmp_path, node.volumes)
        await restarted.host.restore()
        assert address.resolve().parent.stat().st_mode & 0o777 == 0o710
        await restarted.host.close("a")
        assert list(address.parent.iterdir()) == []

    on_node(tmp_path, work)
