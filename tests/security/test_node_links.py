"""Attacks on node links by unknown clients, removed nodes and other clouds.

The tests also cover joining nodes that exceed their permissions.
"""

from __future__ import annotations

import asyncio
import ssl
import threading
from collections.abc import Awaitable, Callable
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
from core.rpc.link import FrameServer, Link
from core.rpc.membership import Membership, decode_signed, encode_signed
from core.rpc.mtls import AUTHORITY, CERTIFICATE, KEY, MEMBERSHIP_FILE, Trust
from ring.epoch import Epoch
from ring.store import THROTTLE_NAME, RingStore
from ringstack.noded import certificate_authority, join_client, primary, wire
from ringstack.noded.gossip import Gossip, call_node
from ringstack.noded.join_token import decode_token
from ringstack.noded.shared_keys import SharedKeys
from tests.security.node_pair import CLUSTER_KEY, Pair, free_port, running_noded
from tests.unit.ringstack.noded.cluster import NOW_US, add_node, build_join_request, create_primary


@pytest.fixture
def pair(tmp_path: Path) -> Pair:
    return Pair(tmp_path)


@pytest.fixture(params=["uvloop", "asyncio"])
def run(request: pytest.FixtureRequest) -> Callable[[Awaitable[None]], None]:
    return uvloop.run if request.param == "uvloop" else asyncio.run


def test_nodes_of_one_cluster_communicate_over_tls_1_3(pair: Pair, run) -> None:
    """Frames of all sizes pass both ways, and the server knows the peer's name."""

    async def work() -> None:
        async with pair.serve() as server, pair.link(pair.beta) as link:
            assert await link.wait_up(5)
            for size in (0, 1, 100_000, 5_000_000):
                reply = await link.request(7, 3, b"head", bytes(size))
                assert (reply.status, reply.head, bytes(reply.body)) == (0, b"head", bytes(size))
            (connection,) = server.connections
            assert connection.peer == "beta"
            assert connection.transport is not None
            assert connection.transport.get_extra_info("ssl_object").version() == "TLSv1.3"

    run(work())


def test_node_of_another_cloud_is_rejected(pair: Pair, run) -> None:
    """Its certificate is from another CA, so the right cluster key does not help."""
    other = create_primary(pair.root / "other")

    async def work() -> None:
        async with pair.serve() as server, pair.link(other) as link:
            assert not await link.wait_up(0.5)
            assert not server.connections

    run(work())


def test_node_with_wrong_cluster_key_is_rejected(pair: Pair, run) -> None:
    """TLS does not replace the cluster key proof inside it."""

    async def work() -> None:
        async with pair.serve(), pair.link(pair.beta, b"w" * 32) as link:
            assert not await link.wait_up(0.5)

    run(work())


def test_removed_node_is_disconnected_and_cannot_reconnect(pair: Pair, run) -> None:
    """Its open link is closed as soon as the new membership list is present."""

    async def work() -> None:
        async with pair.serve() as server, pair.link(pair.beta) as link:
            assert await link.wait_up(5)
            primary.remove(pair.alpha, "beta", lost=True)
            server.drop_removed()
            assert (await link.request(1, 0, b"")).status != 0
            assert not await link.wait_up(0.5)

    run(work())


def test_node_does_not_connect_to_removed_node(pair: Pair, run) -> None:
    """The client side also checks the membership list."""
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


def client_tls_context(pair: Pair, *, certificate: bool) -> ssl.SSLContext:
    tls_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls_context.check_hostname = False
    tls_context.load_verify_locations(pair.alpha.identity / AUTHORITY)
    if certificate:
        tls_context.load_cert_chain(pair.beta.identity / CERTIFICATE, pair.beta.identity / KEY)
    return tls_context


async def first_bytes(pair: Pair, tls: ssl.SSLContext | None) -> bytes:
    """Return the first bytes that the server sends, or empty bytes if it disconnects."""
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


def test_old_tls_plain_tcp_and_missing_certificate_are_rejected(pair: Pair) -> None:
    """The server does not send even the first byte of the inner handshake."""
    old = client_tls_context(pair, certificate=True)
    old.maximum_version = ssl.TLSVersion.TLSv1_2

    async def work() -> None:
        async with pair.serve():
            assert (
                await first_bytes(pair, client_tls_context(pair, certificate=True)) == framing.MAGIC
            )
            assert await first_bytes(pair, old) == b""
            assert await first_bytes(pair, client_tls_context(pair, certificate=False)) == b""
            assert await first_bytes(pair, None) == b""

    asyncio.run(work())


def test_joining_node_may_only_fetch_ca_and_join(pair: Pair) -> None:
    """Rings, membership lists and tokens are available only to cluster nodes."""

    async def work() -> None:
        open_context = client_tls_context(pair, certificate=False)
        async with running_noded(pair.alpha):
            for operation in (
                wire.STATUS,
                wire.EPOCH,
                wire.MEMBERSHIP,
                wire.TOKEN,
                wire.REPAIR,
                99,
            ):
                reply = await join_client._call(
                    f"127.0.0.1:{pair.port}", operation, wire.encode(1), open_context
                )
                assert (reply.status, reply.body) == (wire.BAD, b"")

    asyncio.run(work())


def test_joining_node_cannot_send_large_frames(pair: Pair) -> None:
    """The server does not wait for a frame that announces a megabyte."""

    async def work() -> None:
        async with running_noded(pair.alpha):
            with pytest.raises(Unavailable):
                await join_client._call(
                    f"127.0.0.1:{pair.port}",
                    wire.JOIN,
                    bytes(1 << 20),
                    client_tls_context(pair, certificate=False),
                )

    asyncio.run(work())


def test_request_flood_does_not_block_joining(pair: Pair) -> None:
    """Any client may request the CA certificate, any number of times."""

    async def work() -> None:
        tls = client_tls_context(pair, certificate=False)
        ca_request = framing.encode_header(Frame(1, wire.AUTHORITY, 0, 0, 0, b"", b""))
        token = primary.create_token(pair.alpha, NOW_US)
        join_request = wire.encode(
            _with_secret(build_join_request(pair.beta, "gamma", token), b"x" * 24)
        )
        async with running_noded(pair.alpha):
            _, writer = await asyncio.open_connection("127.0.0.1", pair.port, ssl=tls)
            writer.write(ca_request * 1000)
            reply = await join_client._call(f"127.0.0.1:{pair.port}", wire.JOIN, join_request, tls)
            assert reply.status == wire.REFUSED
            writer.transport.abort()

    asyncio.run(work())


def test_joining_node_is_not_subject_to_link_handshake_timeout(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A timeout would consume its token and name without issuing a certificate.

    Only nodes with a certificate get the short timeout.
    """
    monkeypatch.setattr("core.rpc.link.HANDSHAKE_TIMEOUT_S", 0.1)

    async def work() -> None:
        tls = client_tls_context(pair, certificate=False)
        async with running_noded(pair.alpha):
            reader, writer = await asyncio.open_connection("127.0.0.1", pair.port, ssl=tls)
            await asyncio.sleep(0.3)
            writer.write(framing.encode_header(Frame(1, wire.AUTHORITY, 0, 0, 0, b"", b"")))
            assert len(await reader.readexactly(framing.HEADER_BYTES)) == framing.HEADER_BYTES
            writer.transport.abort()

    asyncio.run(work())


def test_node_can_join_through_any_node_with_valid_token(pair: Pair) -> None:
    """The primary node answers every request. A wrong secret or cloud is rejected."""

    async def work() -> None:
        machine = Installation(pair.root / "gamma")
        beta_address = f"{pair.beta.config().cluster_listen}"
        env = RealEnv()
        async with running_noded(pair.alpha), running_noded(pair.beta):
            token = primary.create_token(pair.alpha, env.wall_us())
            fingerprint, _ = decode_token(token)
            pem = await join_client.fetch_authority(beta_address, fingerprint)
            with pytest.raises(Refused, match="does not match the join token"):
                await join_client.fetch_authority(beta_address, bytes(32))
            join_request = build_join_request(machine, "gamma", token, "h:9")
            with pytest.raises(Conflict, match="unknown"):
                await join_client.join(beta_address, pem, _with_secret(join_request, b"guess"))
            join_response = await join_client.join(beta_address, pem, join_request)
            assert b"BEGIN CERTIFICATE" in join_response.certificate
            with pytest.raises(Conflict, match="used"):
                await join_client.join(beta_address, pem, join_request)

    asyncio.run(work())


def _with_secret(join_request: wire.JoinRequest, secret: bytes) -> wire.JoinRequest:
    import msgspec

    return msgspec.structs.replace(join_request, secret=secret)


def test_gossip_delivers_membership_list_and_ring(pair: Pair) -> None:
    """The new ring is announced exactly once."""
    store = RingStore(pair.alpha.ring)
    gamma = add_node(pair.alpha, pair.root / "gamma", "gamma", f"127.0.0.1:{free_port()}")

    async def work() -> None:
        from ring.build import build_all

        trust = Trust(pair.beta.identity)
        announced: list[Epoch] = []
        async with running_noded(pair.alpha):
            gossip = Gossip(RealEnv(), pair.beta, trust, announced.append)
            assert trust.membership().member("gamma") is None
            changes = build_all(store.draft(), store.current())
            for change in changes:
                store.write(change.epoch)
            for _ in range(100):
                await gossip.poll_once()
                if (
                    trust.membership().member("gamma")
                    and RingStore(pair.beta.ring).numbers()[-1] > 1
                ):
                    break
                await asyncio.sleep(0.02)
            newest = RingStore(pair.beta.ring).current()
            assert newest is not None
            assert newest.number == changes[-1].epoch.number
            assert [epoch.number for epoch in announced] == [newest.number]
            assert trust.membership() == primary.membership_of(pair.alpha)
            gossip.close()
            await asyncio.sleep(0.01)

    asyncio.run(work())
    assert primary.membership_of(gamma).version == primary.membership_of(pair.alpha).version


def test_gossip_retries_after_disk_error(pair: Pair) -> None:
    """A full disk must not stop the node daemon, which also runs repair."""
    store = RingStore(pair.alpha.ring)
    current = store.current()
    assert current is not None
    store.write(current.readdressed({}))
    obstacle = pair.beta.ring / THROTTLE_NAME
    obstacle.mkdir()

    async def work() -> None:
        async with running_noded(pair.alpha):
            gossip = Gossip(RealEnv(), pair.beta, Trust(pair.beta.identity), lambda _: None)
            await gossip.poll_once()
            (link,) = gossip._links.values()
            assert await link.wait_up(10)
            await gossip.poll_once()
            obstacle.rmdir()
            await gossip.poll_once()
            assert RingStore(pair.beta.ring).numbers()[-1] == current.number + 1
            gossip.close()
            await asyncio.sleep(0.01)

    asyncio.run(work())


def test_node_at_primary_address_cannot_impersonate_primary(pair: Pair, tmp_path: Path) -> None:
    """A removed node at that address cannot give keys to a node with a stale list."""
    gamma = add_node(pair.alpha, tmp_path / "gamma", "gamma", f"127.0.0.1:{free_port()}")
    env = RealEnv()
    for directory in (pair.alpha.keys, pair.alpha.object_keys):
        keyring.create(directory, env)
    for node in (pair.beta, gamma):
        SharedKeys(node).merge(SharedKeys(pair.alpha).read(), is_primary=False)
    (pair.beta.identity / MEMBERSHIP_FILE).write_bytes(
        (gamma.identity / MEMBERSHIP_FILE).read_bytes()
    )
    primary.remove(pair.alpha, "beta", lost=True)
    keyring.rotate(pair.beta.keys, env, 1)
    config = msgspec.structs.replace(pair.beta.config(), cluster_listen=f"127.0.0.1:{pair.port}")
    pair.beta.write_config(config)
    before = keyring.read(gamma.keys)

    async def work() -> None:
        async with running_noded(pair.beta):
            gossip = Gossip(env, gamma, Trust(gamma.identity), lambda _: None)
            for _ in range(3):
                await gossip.poll_once()
            gossip.close()

    asyncio.run(work())
    assert keyring.read(gamma.keys) == before


def test_node_with_restored_membership_list_gets_newer_one(pair: Pair) -> None:
    """The node rejects its peers' links, but accepts a list from any client.

    Only the primary node's signature makes the list valid.
    """
    path = pair.alpha.identity / MEMBERSHIP_FILE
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
        async with running_noded(pair.alpha):
            pem = primary.authority_pem(pair.beta.identity)
            with pytest.raises(Conflict, match="not signed"):
                await join_client.push_membership(pair.address, pem, forged)
            assert not trust.admits("beta")
            gossip = Gossip(RealEnv(), pair.beta, Trust(pair.beta.identity), lambda _: None)
            await gossip.poll_once()
            async with asyncio.timeout(60):
                while not trust.admits("beta"):
                    await asyncio.sleep(0.01)
            assert path.read_bytes() == newest
            gossip.close()
            await asyncio.sleep(0.01)

    asyncio.run(work())


def test_join_waits_for_starting_node(pair: Pair) -> None:
    """With `wait_s` the client retries, and without it the client fails immediately."""

    async def work() -> None:
        address, fingerprint = f"127.0.0.1:{pair.port}", certificate_authority.fingerprint(pem)
        with pytest.raises(Unavailable):
            await join_client.fetch_authority(address, fingerprint)
        fetch = asyncio.create_task(join_client.fetch_authority(address, fingerprint, wait_s=20))
        await asyncio.sleep(0.05)
        async with running_noded(pair.alpha):
            assert await fetch == pem

    pem = primary.authority_pem(pair.alpha.identity)
    asyncio.run(work())


def test_node_can_request_join_token_from_primary(pair: Pair) -> None:
    """The node uses its own link, and the primary node creates the token."""

    async def work() -> None:
        async with running_noded(pair.alpha):
            link = Link(
                RealEnv(),
                pair.address,
                pair.beta.secrets().cluster_key,
                trust=Trust(pair.beta.identity),
            )
            assert await link.wait_up(5)
            token = (await call_node(link, wire.TOKEN, wire.encode(60))).decode()
            link.close()
            await asyncio.sleep(0.01)
        assert len(decode_token(token)[1]) > 16

    asyncio.run(work())


def test_only_one_concurrent_join_with_same_token_succeeds(pair: Pair) -> None:
    """The other machines get a BadToken error."""
    machines = [Installation(pair.root / f"m{number}") for number in range(4)]

    async def work() -> None:
        async with running_noded(pair.alpha):
            token = primary.create_token(pair.alpha, RealEnv().wall_us())
            pem = primary.authority_pem(pair.alpha.identity)
            join_requests = [
                build_join_request(machine, f"m{number}", token, f"h:{number + 1}")
                for number, machine in enumerate(machines)
            ]
            address = f"127.0.0.1:{pair.port}"
            results = await asyncio.gather(
                *(join_client.join(address, pem, join_request) for join_request in join_requests),
                return_exceptions=True,
            )
        assert sum(isinstance(result, wire.JoinResponse) for result in results) == 1
        assert [str(result.code) for result in results if isinstance(result, Conflict)] == [
            "BadToken"
        ] * 3

    asyncio.run(work())
    assert len(primary.membership_of(pair.alpha).members) == 3


def test_token_is_consumed_by_exactly_one_thread(pair: Pair) -> None:
    """Checking and consuming the token is atomic, despite contention for the ring lock."""
    for trial in range(5):
        token = primary.create_token(pair.alpha, NOW_US)
        names = [f"t{trial}-{number}" for number in range(4)]
        join_requests = [
            build_join_request(Installation(pair.root / name), name, token, f"{name}:1")
            for name in names
        ]
        together, admitted = threading.Barrier(len(join_requests)), []

        def join(join_request: wire.JoinRequest, together=together, admitted=admitted) -> None:
            together.wait()
            while True:
                try:
                    primary.admit(pair.alpha, join_request, NOW_US)
                except Conflict:  # Another thread holds the lock.
                    continue
                except Refused:
                    return
                admitted.append(join_request.member.name)
                return

        threads = [
            threading.Thread(target=join, args=(join_request,)) for join_request in join_requests
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert len(admitted) == 1
