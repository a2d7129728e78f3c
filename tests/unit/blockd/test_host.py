"""What a node serves: names, sharing, cuts through several volumes, and coming back after a crash."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from blockd.agent import wire
from blockd.agent.export_manager import Host, read_served
from blockd.agent.main import last_port
from blockd.agent.rpc import Calls, DaemonExports
from blockd.agent.spool import Spool
from blockd.agent.wire import OpenCall, RelayCall
from blockd.contract import Limits
from blockd.nbd.server import NbdServer, tls_of
from blockd.nbd.wire import Command, Error
from core.errors import Conflict, Corrupt, NotFound, Refused, RingstackError, Unavailable
from core.real import RealEnv
from core.rpc.frame import Frame
from core.rpc.link import Link
from core.rpc.wire_error import error_of, failure_of
from tests.unit.blockd.nbd_client import NbdClient
from volume.memory import MemoryVolumes

KEY = b"k" * 32
MIB = 1 << 20


class Node:
    """A host over volumes that outlive it, as those on the ring do."""

    def __init__(self, root: Path, volumes: MemoryVolumes) -> None:
        self.root = root
        self.volumes = volumes
        self.server = NbdServer(root / "nbd")
        self.host = Host(volumes, self.server, root / "exports.json", node="n1", key=b"key")

    async def client(self, name: str) -> NbdClient:
        client = await NbdClient.connect(self.server.socket(name))
        await client.go(name)
        return client


def on_node(root: Path, work: Callable[[Node], Awaitable[None]]) -> None:
    async def body() -> None:
        volumes = MemoryVolumes(lambda: 0)
        for name in ("v", "w"):
            await volumes.create(name, MIB)
        node = Node(root, volumes)
        async with asyncio.timeout(30):
            await work(node)
            await node.host.stop()

    asyncio.run(body())


async def lose_since(volumes: MemoryVolumes, snapshot_id: str) -> None:
    """What was not flushed has gone with its process; nobody else has had the volume since."""
    owner = (await volumes.describe("v")).owner
    await volumes.revert("v", snapshot_id)
    await volumes.attach("v", owner)


def test_attachments_of_a_volume_share_its_writer(tmp_path: Path) -> None:
    """What one writes the other reads; the read-only one writes nothing; opening again changes nothing."""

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
        assert await a.gone()
        assert await b.read(0, 5) == b"hello"
        await node.host.close("b")
        await node.host.close("b")
        assert node.host.rows() == ()
        view = await node.volumes.view("v")
        assert await view.read(0, 5) == b"hello"

    on_node(tmp_path, work)


def test_what_cannot_be_served_leaves_nothing_behind(tmp_path: Path) -> None:
    """A volume that is not there, a name that would be a path."""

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


def test_a_volume_that_was_taken_away_is_let_go(tmp_path: Path) -> None:
    """Its clients are cut off; those of others go on, and a view of it too."""

    async def work(node: Node) -> None:
        for name, volume in (("a", "v"), ("b", "w")):
            await node.host.open(OpenCall(name, volume))
        await node.volumes.snapshot("v", "s")
        await node.host.open(OpenCall("view", "v", snapshot_id="s"))
        a = await node.client("a")
        await node.volumes.attach("v", "another node")
        await node.host.drop_lost()
        assert await a.gone()
        assert [row.name for row in node.host.rows()] == ["b", "view"]

    on_node(tmp_path, work)


def test_a_volume_of_another_node_has_a_socket_here(tmp_path: Path) -> None:
    """It leads to that export alone, is there again after a kill, and follows a server that has come back."""

    async def work(node: Node) -> None:
        far = Node(tmp_path / "far", node.volumes)
        port = await far.server.listen("127.0.0.1", 0, tls_of(None))
        for name, volume in (("a", "v"), ("b", "w")):
            await far.host.open(OpenCall(name, volume))
        call = RelayCall("a", "127.0.0.1", port)
        info = await node.host.relay(call)
        assert await node.host.relay(call) == info
        near, direct = await node.client("a"), await far.client("a")
        await near.write(0, b"hello" * 100_000)
        assert await direct.read(0, 500_000) == b"hello" * 100_000
        assert await near.read(0, 500_000) == b"hello" * 100_000
        other = await NbdClient.connect(node.server.socket("a"))
        with pytest.raises(AssertionError):
            await other.go("b")
        with pytest.raises(Conflict):
            await far.host.relay(call)
        again = Node(node.root, node.volumes)
        await node.host.stop()
        assert await near.gone()
        await again.host.restore()
        assert await (await again.client("a")).read(0, 5) == b"hello"
        await again.host.close("a")
        assert not again.server.socket("a").exists()
        await far.host.stop()

    for name in ("near", "far"):
        (tmp_path / name).mkdir()
    on_node(tmp_path / "near", work)


def test_a_client_on_another_machine_outlives_a_crash_of_this_one(tmp_path: Path) -> None:
    """What it was answered is durable, as its next flush will say; on this machine a client waits for its own flush."""

    async def work(node: Node) -> None:
        far = Node(tmp_path / "far", node.volumes)
        port = await far.server.listen("127.0.0.1", 0, tls_of(None))
        await far.host.open(OpenCall("a", "v"))
        await node.host.relay(RelayCall("a", "127.0.0.1", port))
        for client, is_durable in ((await node.client("a"), True), (await far.client("a"), False)):
            assert (await client.write(0, b"answered")).error == 0
            assert (await client.ask(Command.WRITE_ZEROES, 0, 4096)).error == 0
            journals = (far.root / "spool").glob("*/v")
            unflushed = [record for one in journals for record in Spool(one).records()]
            assert (not unflushed) == is_durable
        await far.host.stop()

    for name in ("near", "far"):
        (tmp_path / name).mkdir()
    on_node(tmp_path / "near", work)


def test_writes_wait_while_volumes_are_held(tmp_path: Path) -> None:
    """Until the release, which tells whether they waited all the time."""

    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v"))
        client, other = await node.client("a"), await node.client("a")
        node.host.hold(("v",))
        await node.host.snapshot([("v", "s")])  # holds and lets go by itself meanwhile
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


def test_a_killed_daemon_serves_the_same_again(tmp_path: Path) -> None:
    """Under the same names and secrets; what is gone from the cloud is dropped, the others are not held up."""

    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v", limits=Limits(total_iops=1000)))
        await node.host.open(OpenCall("b", "w"))
        client = await node.client("a")
        await client.write(0, b"kept", 1)
        await node.server.close()  # as a kill does, disks are not closed
        await node.volumes.delete("w")
        again = Node(node.root, node.volumes)
        await again.host.restore()
        assert [row.name for row in again.host.rows()] == ["a"]
        assert again.host.secret("a") == node.host.secret("a")
        client = await again.client("a")
        assert await client.read(0, 4) == b"kept"
        export = again.server.export("a")
        assert export is not None
        assert export.limits == Limits(total_iops=1000)
        await again.host.stop()

    on_node(tmp_path, work)


def test_no_cut_is_made_before_what_was_written_is_back(tmp_path: Path) -> None:
    """After a kill it waits beside the volume, which nobody may take for flushed."""

    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v"))
        await (await node.client("a")).write(0, b"late")
        await node.server.close()  # as a kill does, disks are not closed
        again = Node(node.root, node.volumes)
        with pytest.raises(Unavailable):
            await again.host.flush(["v"])
        with pytest.raises(Unavailable):
            await again.host.snapshot([("w", "s"), ("v", "s")])
        with pytest.raises(Unavailable):
            again.host.hold(["v"])
        with pytest.raises(Unavailable):
            await again.host.resize("v", 2 * MIB)
        await again.host.flush(["w"])
        await again.host.restore()
        await again.host.snapshot([("w", "s"), ("v", "s")])
        await again.host.stop()

    on_node(tmp_path, work)


def test_opening_before_all_is_restored_keeps_what_was_written(tmp_path: Path) -> None:
    """After a kill, whoever asks first: the same export again, or another one of the same volume."""

    async def work(node: Node) -> None:
        for number, first in enumerate(("a", "b")):
            await node.host.open(OpenCall("a", "v"))
            before = await node.volumes.snapshot("v", f"s{number}")
            await (await node.client("a")).write(0, first.encode())
            await node.server.close()  # as a kill does, disks are not closed
            await lose_since(node.volumes, before.id)
            again = Node(node.root, node.volumes)
            await again.host.open(OpenCall(first, "v"))
            await again.host.restore()
            assert {row.name for row in again.host.rows()} == {"a", first}
            assert await (await again.client("a")).read(0, 1) == first.encode()
            for name in ("a", "b"):
                await again.host.close(name)
            node = again

    on_node(tmp_path, work)


def test_a_cut_through_volumes_keeps_the_order_of_writes(tmp_path: Path) -> None:
    """A write to the second volume that followed one to the first is in no cut without it."""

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


def test_growing_is_seen_by_the_next_connection(tmp_path: Path) -> None:
    """Also of a volume that is not served; shrinking is refused."""

    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v"))
        client = await node.client("a")
        await node.host.resize("v", 2 * MIB)
        await node.host.resize("w", 3 * MIB)
        assert await client.read(2 * MIB - 4, 4) == bytes(4)
        assert (await client.ask(Command.READ, 2 * MIB, 1)).error == Error.EINVAL
        assert (await node.volumes.describe("w")).size == 3 * MIB
        with pytest.raises(Conflict):
            await node.host.resize("v", MIB)

    on_node(tmp_path, work)


def test_verbs_and_errors_travel_over_the_control_socket(tmp_path: Path) -> None:
    """Those who do not know the key get nowhere, and garbage is refused."""

    async def work(node: Node) -> None:
        env = RealEnv()
        calls = Calls(env, KEY, node.host)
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
        assert {one.id for one in (await node.volumes.describe("w")).snapshots} == {"s"}
        with pytest.raises(NotFound) as caught:
            await exports.open("absent", "b", read_only=False, limits=Limits())
        assert caught.value.code == "NoSuchVolume"
        with pytest.raises(Conflict):
            await exports.resize("v", 1)
        link = Link(env, address, KEY)
        assert await link.wait_up(5)
        for operation, head in ((wire.OPEN, b"\xc1"), (wire.OPEN, b"\x80"), (200, b"")):
            answer: Frame = await link.ask(operation, 0, head)
            assert answer.status == wire.BAD
        link.close()
        await exports.close("a")
        exports.stop()
        stranger = Link(env, address, b"x" * 32)
        assert not await stranger.wait_up(0.3)
        stranger.close()
        calls.frames.close()

    on_node(tmp_path, work)


@pytest.mark.parametrize(
    "error", [NotFound("A", "a"), Conflict("B", "b"), Refused("C", "c"), Unavailable("D", "d")]
)
def test_an_error_arrives_as_what_it_was(error: RingstackError) -> None:
    """Family, code and message."""
    again = error_of(failure_of(error))
    assert (type(again), again.code, again.message) == (type(error), error.code, error.message)


def test_a_disk_that_was_attached_elsewhere_is_not_served_again(tmp_path: Path) -> None:
    """The node was cut off meanwhile: a new attachment reads what others have written, and the old one is over."""

    async def work(node: Node) -> None:
        for number, taken in enumerate((True, False)):
            old, new = f"old{number}", f"new{number}"
            await node.host.open(OpenCall(old, "v"))
            client = await node.client(old)
            await client.write(0, b"old".ljust(9, b"\0"))
            if taken:
                other = await node.volumes.attach("v", "node n1")
                await other.write(0, b"new")
            else:
                await node.volumes.snapshot("v", "s")
                await client.write(0, b"old again")
                await node.volumes.revert("v", "s")
            await node.host.open(OpenCall(new, "v"))
            assert [row.name for row in node.host.rows()] == [new]
            assert await client.gone()
            client = await node.client(new)
            assert await client.read(0, 9) == (b"new" if taken else b"old").ljust(9, b"\0")
            assert (await client.write(0, b"mine", 1)).error == 0
            await node.host.close(new)

    on_node(tmp_path, work)


def test_opening_again_what_was_taken_away_begins_anew(tmp_path: Path) -> None:
    """Under the same name, too."""

    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v"))
        client = await node.client("a")
        await client.write(0, b"old")
        await (await node.volumes.attach("v", "node n2")).write(0, b"new")
        await node.host.open(OpenCall("a", "v"))
        assert await client.gone()
        client = await node.client("a")
        assert await client.read(0, 3) == b"new"
        assert (await client.write(0, b"mine", 1)).error == 0

    on_node(tmp_path, work)


def test_an_opening_that_is_heard_late_takes_a_volume_from_nobody(tmp_path: Path) -> None:
    """A node that hung hears what was asked of it long ago; by now another one serves the volume."""

    async def work(node: Node) -> None:
        known = (await node.volumes.describe("v")).writer
        late = OpenCall("a", "v", after=known)
        other = await node.volumes.attach("v", "another node")
        with pytest.raises(Unavailable, match="attached since"):
            await node.host.open(late)
        await other.write(0, b"x" * 4096)
        assert node.host.rows() == ()
        now = (await node.volumes.describe("v")).writer
        await node.host.open(OpenCall("a", "v", after=now))
        assert await node.host.open(late) == await node.host.open(OpenCall("a", "v"))  # it is ours

    on_node(tmp_path, work)


@pytest.mark.parametrize("taken", ["attached", "reverted", "made anew"])
def test_after_a_kill_nothing_of_an_attachment_that_is_over_comes_back(
    tmp_path: Path, taken: str
) -> None:
    """Neither its exports nor what was kept beside the volume, whoever asks first."""

    async def work(node: Node) -> None:
        await node.volumes.snapshot("v", "s")
        await node.host.open(OpenCall("a", "v"))
        await (await node.client("a")).write(0, b"old")
        await node.server.close()  # as a kill does, disks are not closed
        if taken == "attached":
            await (await node.volumes.attach("v", "node n1")).write(0, b"new")
        elif taken == "reverted":
            await node.volumes.revert("v", "s")
        else:
            await node.volumes.drop_snapshot("v", "s")
            await node.volumes.delete("v")
            await node.volumes.create("v", MIB)
        again = Node(node.root, node.volumes)
        await again.host.open(OpenCall("b", "v"))
        await again.host.restore()
        assert [row.name for row in again.host.rows()] == ["b"]
        wanted = b"new" if taken == "attached" else bytes(3)
        assert await (await again.client("b")).read(0, 3) == wanted
        await again.host.close("b")
        await Node(node.root, node.volumes).host.restore()

    on_node(tmp_path, work)


def test_a_detached_export_takes_no_others_writes_with_it(tmp_path: Path) -> None:
    """After a kill, one of two is closed before the volume is served again."""

    async def work(node: Node) -> None:
        for name in ("a", "b"):
            await node.host.open(OpenCall(name, "v"))
        durable = await node.volumes.snapshot("v", "s")
        await (await node.client("a")).write(0, b"kept")
        await node.server.close()  # as a kill does, disks are not closed
        await lose_since(node.volumes, durable.id)
        again = Node(node.root, node.volumes)
        await again.host.close("b")
        await again.host.restore()
        assert await (await again.client("a")).read(0, 4) == b"kept"
        await again.host.stop()

    on_node(tmp_path, work)


def test_a_volume_that_failed_and_is_still_ours_is_attached_again(tmp_path: Path) -> None:
    """Clients find it under the same name, with all that they had written."""

    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v"))
        durable = await node.volumes.snapshot("v", "s")
        client = await node.client("a")
        await client.write(0, b"kept")
        await lose_since(node.volumes, durable.id)
        assert (await client.write(0, b"lost")).error == Error.ESHUTDOWN
        await node.host.drop_lost()
        assert await client.gone()
        while not node.host.rows():
            await asyncio.sleep(0)
        assert await (await node.client("a")).read(0, 4) == b"kept"

    on_node(tmp_path, work)


def test_what_cannot_be_written_down_is_not_changed(tmp_path: Path) -> None:
    """An export that could not be forgotten is still to be closed, and one that could not be remembered is not served."""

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


def test_exports_of_an_earlier_release_are_served_again(tmp_path: Path) -> None:
    """Its file names no attachments: all were for the node."""

    async def work(node: Node) -> None:
        await node.volumes.attach("v", "node n1")
        path = node.root / "exports.json"
        path.write_text('{"exports": [{"name": "a", "volume_id": "v"}], "relays": []}')
        again = Node(node.root, node.volumes)
        await again.host.restore()
        assert [row.name for row in again.host.rows()] == ["a"]
        await again.host.stop()

    on_node(tmp_path, work)


@pytest.mark.parametrize("damage", [b"", b"\0" * 40, b'{"exports": [{"name": 5}]}'])
def test_a_damaged_list_of_exports_keeps_nobody_from_serving(tmp_path: Path, damage: bytes) -> None:
    """What it said is put aside, and a volume is served again once it is attached again."""
    (tmp_path / "exports.json").write_bytes(damage)

    async def work(node: Node) -> None:
        assert (tmp_path / "exports.damaged").read_bytes() == damage
        await node.host.restore()
        await node.host.open(OpenCall("a", "v"))
        assert [row.name for row in node.host.rows()] == ["a"]

    on_node(tmp_path, work)


def test_a_damaged_port_is_any_port(tmp_path: Path) -> None:
    """Clients are told of the new one."""
    for content, port in ((b"40123", 40123), (b"", 0), (b"\0\0", 0)):
        (tmp_path / "port").write_bytes(content)
        assert last_port(tmp_path / "port") == port
    assert last_port(tmp_path / "none") == 0


def test_a_flipped_bit_in_the_list_of_exports_is_turned_back(tmp_path: Path) -> None:
    """In the name of an attachment it would end that, and drop what was answered and not yet flushed."""

    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v"))
        path = node.root / "exports.json"
        served, data = read_served(path), path.read_bytes()
        for at, byte in enumerate(data):
            path.write_bytes(data[:at] + bytes((byte ^ 1 << at % 8,)) + data[at + 1 :])
            assert read_served(path) == served

    on_node(tmp_path, work)


def test_writes_that_a_newer_release_has_left_are_kept_for_it(tmp_path: Path) -> None:
    """Their volume is not served meanwhile: its client believes in them."""

    async def work(node: Node) -> None:
        await node.host.open(OpenCall("a", "v"))
        await (await node.client("a")).write(0, b"hello")
        (file,) = (node.root / "spool").glob("*/v/1")
        newer = b"SPL4" + file.read_bytes()[4:]
        file.write_bytes(newer)
        again = Node(node.root, node.volumes)
        with pytest.raises(Corrupt, match="newer release"):
            await again.host.open(OpenCall("a", "v"))
        assert again.host.rows() == ()
        assert file.read_bytes() == newer

    on_node(tmp_path, work)
