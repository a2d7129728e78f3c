"""Attacks on the links between nodes: strangers, removed nodes, other clouds, guests who want more."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import msgspec
import pytest
import uvloop

from core.auth import keyring
from core.errors import Conflict, Refused, Unavailable
from core.installation import Installation
from core.real import RealEnv
from core.rpc import frame as framing
from core.rpc.frame import Frame
from core.rpc.link import FrameServer, Link, ServerConnection
from core.rpc.membership import Membership, decode_signed, encode_signed
from core.rpc.mtls import AUTHORITY, CERTIFICATE, KEY, ROSTER, Trust
from noded import certificate_authority, join_client, primary, wire
from noded.gossip import Gossip, ask
from noded.join_token import decode_token
from noded.server import NodeServer
from noded.shared_keys import SharedKeys
from ring.epoch import Epoch
from ring.store import THROTTLE_NAME, RingStore
from tests.unit.noded.cluster import NOW_US, add_node, application, make_keeper

CLUSTER_KEY = b"k" * 32


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


class Pair:
    """A keeper and a node that has joined; `serve` gives an echo server with the keeper's identity."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.port = free_port()
        self.alpha = make_keeper(root / "alpha", f"127.0.0.1:{self.port}")
        self.beta = add_node(self.alpha, root / "beta", "beta", f"127.0.0.1:{free_port()}")
        self.address = f"tls:127.0.0.1:{self.port}"

    @contextlib.asynccontextmanager
    async def serve(self) -> AsyncIterator[FrameServer]:
        def echo(connection: ServerConnection, call: Frame) -> None:
            connection.reply(call, 0, call.head, call.body)

        server = FrameServer(RealEnv(), CLUSTER_KEY, echo, trust=Trust(self.alpha.identity))
        await server.listen(self.address)
        try:
            yield server
        finally:
            server.close()
            await asyncio.sleep(0)

    @contextlib.asynccontextmanager
    async def link(
        self, installation: Installation, key: bytes = CLUSTER_KEY
    ) -> AsyncIterator[Link]:
        link = Link(RealEnv(), self.address, key, trust=Trust(installation.identity))
        try:
            yield link
        finally:
            link.close()
            await asyncio.sleep(0.01)


@pytest.fixture
def pair(tmp_path: Path) -> Pair:
    return Pair(tmp_path)


@pytest.fixture(params=["uvloop", "asyncio"])
def run(request: pytest.FixtureRequest) -> Callable[[Awaitable[None]], None]:
    return uvloop.run if request.param == "uvloop" else asyncio.run


def test_nodes_of_one_cluster_talk_over_tls_1_3(pair: Pair, run) -> None:
    """Frames of every size, both ways, and each side knows the other's name."""

    async def work() -> None:
        async with pair.serve() as server, pair.link(pair.beta) as link:
            assert await link.wait_up(5)
            for size in (0, 1, 100_000, 5_000_000):
                answer = await link.ask(7, 3, b"head", bytes(size))
                assert (answer.status, answer.head, bytes(answer.body)) == (0, b"head", bytes(size))
            (connection,) = server.connections
            assert connection.peer == "beta"
            assert connection.transport is not None
            assert connection.transport.get_extra_info("ssl_object").version() == "TLSv1.3"

    run(work())


def test_a_node_of_another_cloud_is_refused(pair: Pair, run) -> None:
    """Its certificate is of another authority, even with the right cluster key."""
    other = make_keeper(pair.root / "other")

    async def work() -> None:
        async with pair.serve() as server, pair.link(other) as link:
            assert not await link.wait_up(0.5)
            assert not server.connections

    run(work())


def test_a_node_with_the_wrong_cluster_key_is_refused(pair: Pair, run) -> None:
    """TLS does not replace the proof inside."""

    async def work() -> None:
        async with pair.serve(), pair.link(pair.beta, b"w" * 32) as link:
            assert not await link.wait_up(0.5)

    run(work())


def test_a_removed_node_is_cut_off_and_stays_out(pair: Pair, run) -> None:
    """Its open link too, as soon as the list is here."""

    async def work() -> None:
        async with pair.serve() as server, pair.link(pair.beta) as link:
            assert await link.wait_up(5)
            primary.remove(pair.alpha, "beta", lost=True)
            server.drop_removed()
            assert (await link.ask(1, 0, b"")).status != 0
            assert not await link.wait_up(0.5)

    run(work())


def test_a_node_does_not_call_what_was_removed(pair: Pair, run) -> None:
    """The client's side looks at the list too."""
    gamma = add_node(pair.alpha, pair.root / "gamma", "gamma", "h:9")
    primary.remove(pair.alpha, "beta", lost=True)
    (gamma.identity / "roster.json").write_bytes((pair.alpha.identity / "roster.json").read_bytes())

    async def work() -> None:
        server = FrameServer(
            RealEnv(), CLUSTER_KEY, lambda *_: None, trust=Trust(pair.beta.identity)
        )
        await server.listen(pair.address)
        async with pair.link(gamma) as link:
            assert not await link.wait_up(0.5)
        server.close()

    run(work())


def context(pair: Pair, *, certificate: bool) -> ssl.SSLContext:
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    made.check_hostname = False
    made.load_verify_locations(pair.alpha.identity / AUTHORITY)
    if certificate:
        made.load_cert_chain(pair.beta.identity / CERTIFICATE, pair.beta.identity / KEY)
    return made


async def first_bytes(pair: Pair, tls: ssl.SSLContext | None) -> bytes:
    """What a server says to a new connection; b"" when it hangs up."""
    try:
        reader, writer = await asyncio.open_connection("127.0.0.1", pair.port, ssl=tls)
    except (ssl.SSLError, ConnectionError):
        return b""
    try:
        async with asyncio.timeout(1):
            return await reader.read(5)
    except (ssl.SSLError, ConnectionError, TimeoutError):
        return b""
    finally:
        writer.close()


def test_older_tls_no_tls_and_no_certificate_get_nothing(pair: Pair) -> None:
    """Not even the first byte of the handshake inside."""
    old = context(pair, certificate=True)
    old.maximum_version = ssl.TLSVersion.TLSv1_2

    async def work() -> None:
        async with pair.serve():
            assert await first_bytes(pair, context(pair, certificate=True)) == framing.MAGIC
            assert await first_bytes(pair, old) == b""
            assert await first_bytes(pair, context(pair, certificate=False)) == b""
            assert await first_bytes(pair, None) == b""

    asyncio.run(work())


@contextlib.asynccontextmanager
async def noded(installation: Installation) -> AsyncIterator[NodeServer]:
    server = NodeServer(RealEnv(), installation, Trust(installation.identity), lambda: None)
    await server.listen()
    try:
        yield server
    finally:
        server.frames.close()
        await asyncio.sleep(0.01)


def test_a_guest_may_ask_for_the_authority_and_join_and_nothing_else(pair: Pair) -> None:
    """Rings, lists and tokens are for nodes."""

    async def work() -> None:
        open_context = context(pair, certificate=False)
        async with noded(pair.alpha):
            for operation in (
                wire.STANDING,
                wire.EPOCH,
                wire.ROSTER,
                wire.TOKEN,
                wire.REPAIR,
                99,
            ):
                reply = await join_client._call(
                    f"127.0.0.1:{pair.port}", operation, wire.encode(1), open_context
                )
                assert (reply.status, reply.body) == (wire.BAD, b"")

    asyncio.run(work())


def test_a_guest_cannot_send_much(pair: Pair) -> None:
    """A frame that announces megabytes is not waited for."""

    async def work() -> None:
        async with noded(pair.alpha):
            with pytest.raises(Unavailable):
                await join_client._call(
                    f"127.0.0.1:{pair.port}",
                    wire.JOIN,
                    bytes(1 << 20),
                    context(pair, certificate=False),
                )

    asyncio.run(work())


def test_questions_of_strangers_keep_no_machine_from_joining(pair: Pair) -> None:
    """Anybody may ask for the authority's certificate, as often as they like."""

    async def work() -> None:
        tls = context(pair, certificate=False)
        asked = framing.encode_header(Frame(1, wire.AUTHORITY, 0, 0, 0, b"", b""))
        token = primary.make_token(pair.alpha, NOW_US)
        wanted = wire.encode(_with_secret(application(pair.beta, "gamma", token), b"x" * 24))
        async with noded(pair.alpha):
            _, writer = await asyncio.open_connection("127.0.0.1", pair.port, ssl=tls)
            writer.write(asked * 1000)
            reply = await join_client._call(f"127.0.0.1:{pair.port}", wire.JOIN, wanted, tls)
            assert reply.status == wire.REFUSED
            writer.transport.abort()

    asyncio.run(work())


def test_a_machine_that_joins_is_not_cut_off_by_a_slow_keeper(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its token would be used up and its name taken, without a certificate. Who has one must prove the key sooner."""
    monkeypatch.setattr("core.rpc.link.HANDSHAKE_TIMEOUT_S", 0.1)

    async def work() -> None:
        tls = context(pair, certificate=False)
        async with noded(pair.alpha):
            reader, writer = await asyncio.open_connection("127.0.0.1", pair.port, ssl=tls)
            await asyncio.sleep(0.3)
            writer.write(framing.encode_header(Frame(1, wire.AUTHORITY, 0, 0, 0, b"", b"")))
            assert len(await reader.readexactly(framing.HEADER_BYTES)) == framing.HEADER_BYTES
            writer.transport.abort()

    asyncio.run(work())


def test_a_machine_joins_through_any_node_and_only_with_a_token(pair: Pair) -> None:
    """The keeper answers, whichever node was asked; a wrong secret and a wrong cloud are refused."""

    async def work() -> None:
        machine = Installation(pair.root / "gamma")
        beta_address = f"{pair.beta.config().cluster_listen}"
        env = RealEnv()
        async with noded(pair.alpha), noded(pair.beta):
            text = primary.make_token(pair.alpha, env.wall_us())
            fingerprint, _ = decode_token(text)
            pem = await join_client.fetch_authority(beta_address, fingerprint)
            with pytest.raises(Refused, match="not the one of the token"):
                await join_client.fetch_authority(beta_address, bytes(32))
            wanted = application(machine, "gamma", text, "h:9")
            with pytest.raises(Conflict, match="unknown"):
                await join_client.join(beta_address, pem, _with_secret(wanted, b"guess"))
            welcome = await join_client.join(beta_address, pem, wanted)
            assert b"BEGIN CERTIFICATE" in welcome.certificate
            with pytest.raises(Conflict, match="used"):
                await join_client.join(beta_address, pem, wanted)

    asyncio.run(work())


def _with_secret(wanted: wire.JoinRequest, secret: bytes) -> wire.JoinRequest:
    import msgspec

    return msgspec.structs.replace(wanted, secret=secret)


def test_lists_and_rings_reach_every_node_that_asks(pair: Pair) -> None:
    """Once each; a forged list is not taken."""
    store = RingStore(pair.alpha.ring)
    gamma = add_node(pair.alpha, pair.root / "gamma", "gamma", f"127.0.0.1:{free_port()}")

    async def work() -> None:
        from ring.build import build_all

        trust = Trust(pair.beta.identity)
        seen: list[Epoch] = []
        async with noded(pair.alpha):
            spread = Gossip(RealEnv(), pair.beta, trust, seen.append)
            assert trust.roster().member("gamma") is None
            changes = build_all(store.draft(), store.current())
            for change in changes:
                store.write(change.epoch)
            for _ in range(100):
                await spread.once()
                if trust.roster().member("gamma") and RingStore(pair.beta.ring).numbers()[-1] > 1:
                    break
                await asyncio.sleep(0.02)
            newest = RingStore(pair.beta.ring).current()
            assert newest is not None
            assert newest.number == changes[-1].epoch.number
            assert [epoch.number for epoch in seen] == [newest.number]
            assert trust.roster() == primary.roster_of(pair.alpha)
            spread.close()
            await asyncio.sleep(0.01)

    asyncio.run(work())
    assert primary.roster_of(gamma).version == primary.roster_of(pair.alpha).version


def test_a_node_whose_disk_refuses_what_others_tell_asks_again(pair: Pair) -> None:
    """A full one, say: its daemon, which repairs as well, does not end over it."""
    store = RingStore(pair.alpha.ring)
    current = store.current()
    assert current is not None
    store.write(current.readdressed({}))
    in_the_way = pair.beta.ring / THROTTLE_NAME
    in_the_way.mkdir()

    async def work() -> None:
        async with noded(pair.alpha):
            spread = Gossip(RealEnv(), pair.beta, Trust(pair.beta.identity), lambda _: None)
            await spread.once()
            (link,) = spread._links.values()
            assert await link.wait_up(10)
            await spread.once()
            in_the_way.rmdir()
            await spread.once()
            assert RingStore(pair.beta.ring).numbers()[-1] == current.number + 1
            spread.close()
            await asyncio.sleep(0.01)

    asyncio.run(work())


def test_who_has_the_keepers_address_is_not_the_keeper(pair: Pair, tmp_path: Path) -> None:
    """A node that was put out while another was away gives it no keys by sitting there."""
    gamma = add_node(pair.alpha, tmp_path / "gamma", "gamma", f"127.0.0.1:{free_port()}")
    env = RealEnv()
    for directory in (pair.alpha.keys, pair.alpha.object_keys):
        keyring.create(directory, env)
    for one in (pair.beta, gamma):
        SharedKeys(one).take(SharedKeys(pair.alpha).read(), is_keeper=False)
    (pair.beta.identity / ROSTER).write_bytes((gamma.identity / ROSTER).read_bytes())
    primary.remove(pair.alpha, "beta", lost=True)
    keyring.rotate(pair.beta.keys, env, 1)
    config = msgspec.structs.replace(pair.beta.config(), cluster_listen=f"127.0.0.1:{pair.port}")
    pair.beta.write_config(config)
    before = keyring.read(gamma.keys)

    async def work() -> None:
        async with noded(pair.beta):
            spread = Gossip(env, gamma, Trust(gamma.identity), lambda _: None)
            for _ in range(3):
                await spread.once()
            spread.close()

    asyncio.run(work())
    assert keyring.read(gamma.keys) == before


def test_a_node_whose_list_was_put_back_is_told_the_newer_one(pair: Pair) -> None:
    """It refuses the others' links; but anybody may tell it a list, and only the keeper's signature counts."""
    path = pair.alpha.identity / ROSTER
    newest = path.read_bytes()
    signed = decode_signed(newest)
    alone = signed.roster.without("beta")
    path.write_bytes(
        encode_signed(
            certificate_authority.sign(pair.alpha.identity, Membership(1, "alpha", alone.members))
        )
    )
    forged = encode_signed(signed._replace(roster=alone))

    async def work() -> None:
        trust = Trust(pair.alpha.identity)
        assert not trust.admits("beta")
        async with noded(pair.alpha):
            pem = primary.authority_pem(pair.beta.identity)
            with pytest.raises(Conflict, match="not signed"):
                await join_client.tell_list(pair.address, pem, forged)
            assert not trust.admits("beta")
            spread = Gossip(RealEnv(), pair.beta, Trust(pair.beta.identity), lambda _: None)
            await spread.once()
            async with asyncio.timeout(20):
                while not trust.admits("beta"):
                    await asyncio.sleep(0.01)
            assert path.read_bytes() == newest
            spread.close()
            await asyncio.sleep(0.01)

    asyncio.run(work())


def test_a_machine_may_join_while_the_node_is_still_starting(pair: Pair) -> None:
    """It asks again for a while; without patience it fails at once."""

    async def work() -> None:
        address, fingerprint = f"127.0.0.1:{pair.port}", certificate_authority.fingerprint(pem)
        with pytest.raises(Unavailable):
            await join_client.fetch_authority(address, fingerprint)
        asked = asyncio.create_task(join_client.fetch_authority(address, fingerprint, wait_s=20))
        await asyncio.sleep(0.05)
        async with noded(pair.alpha):
            assert await asked == pem

    pem = primary.authority_pem(pair.alpha.identity)
    asyncio.run(work())


def test_a_node_asks_the_keeper_for_a_token(pair: Pair) -> None:
    """Over its own link; the keeper makes it."""

    async def work() -> None:
        async with noded(pair.alpha):
            link = Link(
                RealEnv(),
                pair.address,
                pair.beta.secrets().cluster_key,
                trust=Trust(pair.beta.identity),
            )
            assert await link.wait_up(5)
            text = (await ask(link, wire.TOKEN, wire.encode(60))).decode()
            link.close()
            await asyncio.sleep(0.01)
        assert len(decode_token(text)[1]) > 16

    asyncio.run(work())


def test_of_many_machines_with_one_token_one_gets_in(pair: Pair) -> None:
    """They come at the same time; each of the others is told that the token is used."""
    machines = [Installation(pair.root / f"m{number}") for number in range(4)]

    async def work() -> None:
        async with noded(pair.alpha):
            text = primary.make_token(pair.alpha, RealEnv().wall_us())
            pem = primary.authority_pem(pair.alpha.identity)
            asked = [
                application(machine, f"m{number}", text, f"h:{number + 1}")
                for number, machine in enumerate(machines)
            ]
            address = f"127.0.0.1:{pair.port}"
            answers = await asyncio.gather(
                *(join_client.join(address, pem, one) for one in asked), return_exceptions=True
            )
        assert sum(isinstance(one, wire.JoinResponse) for one in answers) == 1
        assert [str(one.code) for one in answers if isinstance(one, Conflict)] == ["BadToken"] * 3

    asyncio.run(work())
    assert len(primary.roster_of(pair.alpha).members) == 3


def test_a_token_is_used_up_by_one_thread(pair: Pair) -> None:
    """The look at it and its end are one step, whoever else has the ring's lock meanwhile."""
    for trial in range(5):
        text = primary.make_token(pair.alpha, NOW_US)
        names = [f"t{trial}-{number}" for number in range(4)]
        asked = [
            application(Installation(pair.root / name), name, text, f"{name}:1") for name in names
        ]
        together, admitted = threading.Barrier(len(asked)), []

        def join(one: wire.JoinRequest, together=together, admitted=admitted) -> None:
            together.wait()
            while True:
                try:
                    primary.admit(pair.alpha, one, NOW_US)
                except Conflict:  # another has the lock
                    continue
                except Refused:
                    return
                admitted.append(one.member.name)
                return

        threads = [threading.Thread(target=join, args=(one,)) for one in asked]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert len(admitted) == 1
