"""The cluster state as rows, with three data directories that share one SQLite file."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import sqlite3
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import NamedTuple, NoReturn

import msgspec
import pytest

from core.auth import keyring
from core.errors import Conflict, Corrupt, Refused, Unavailable
from core.installation import Installation
from core.real import RealEnv
from core.rpc.membership import Membership
from core.rpc.mtls import AUTHORITY_KEY, MEMBERSHIP_FILE, Trust
from ring.goal import Goal
from ring.store import RingStore
from ringstack.apid.operate import ring_change
from ringstack.noded import controllers, key_rotation, primary, wire
from ringstack.noded.backup import recovery_key
from ringstack.noded.cluster_state import cache, checkout, sealed_keys, state_rows
from ringstack.noded.cluster_state.activation import activate, set_controllers
from ringstack.noded.cluster_state.election import take_over
from ringstack.noded.cluster_state.lease import Fence, Lease
from ringstack.noded.cluster_state.transactions import open_session
from ringstack.noded.conductor import RingFiles
from ringstack.noded.gossip import Gossip
from ringstack.noded.server import NodeServer
from ringstack.noded.shared_keys import SharedKeys
from tests.system.nodes import free_ports
from tests.unit.ringstack.noded.cluster import NOW_US, add_node, build_join_request, create_primary

pytestmark = pytest.mark.slow


class Cluster(NamedTuple):
    """Two controllers, of which alpha is the primary node, and one other node."""

    alpha: Installation
    beta: Installation
    gamma: Installation
    database: Path

    def serving(self, work: Callable[[], Awaitable[object]]) -> None:
        """Run `work` while every node's RPC server listens."""

        async def run() -> None:
            with contextlib.ExitStack() as servers:
                for node in (self.alpha, self.beta, self.gamma):
                    server = NodeServer(RealEnv(), node, Trust(node.identity), lambda: None)
                    await server.listen()
                    servers.callback(server.frames.close)
                await work()
            await asyncio.sleep(0.01)

        asyncio.run(run())

    def execute(self, statement: str, *values: object) -> list[tuple[bytes, ...]]:
        with contextlib.closing(sqlite3.connect(self.database)) as connection, connection:
            return connection.execute(statement, values).fetchall()

    @contextlib.contextmanager
    def restored_afterwards(self) -> Iterator[None]:
        """Return the database to its current contents when the block ends."""
        with (
            contextlib.closing(sqlite3.connect(self.database)) as live,
            contextlib.closing(sqlite3.connect(":memory:")) as copy,
        ):
            live.backup(copy)
            yield
            copy.backup(live)


def membership_of(node: Installation) -> Membership:
    return Trust(node.identity).membership()


def lease_of(node: Installation) -> Lease:
    with open_session(node) as session:
        return session.read(lambda db, _: state_rows.require_lease(db))


def crash(*_: object) -> NoReturn:
    raise KeyboardInterrupt


@pytest.fixture
def plain(tmp_path: Path) -> Cluster:
    """Provide the cluster before its activation."""
    alpha = create_primary(tmp_path / "alpha", f"127.0.0.1:{free_ports()}")
    database = tmp_path / "shared.db"
    alpha.write_config(msgspec.structs.replace(alpha.config(), database=f"sqlite:///{database}"))
    for directory in (alpha.keys, alpha.object_keys):
        keyring.create(directory, RealEnv())
    beta, gamma = (
        add_node(alpha, tmp_path / name, name, f"127.0.0.1:{free_ports()}")
        for name in ("beta", "gamma")
    )
    return Cluster(alpha, beta, gamma, database)


@pytest.fixture
def cluster(plain: Cluster) -> Cluster:
    asyncio.run(activate(plain.alpha, ["alpha"]))
    shutil.copy(plain.alpha.identity / AUTHORITY_KEY, plain.beta.identity)
    shutil.copy(plain.alpha.identity / MEMBERSHIP_FILE, plain.beta.identity)
    plain.serving(lambda: set_controllers(plain.alpha, ["alpha", "beta"]))
    for node in (plain.beta, plain.gamma):
        shutil.copy(plain.alpha.identity / MEMBERSHIP_FILE, node.identity)
        checkout.refresh(node)
    sealed_keys.synchronize(plain.beta)
    return plain


@pytest.mark.long
def test_interrupted_activation_keeps_later_changes_to_the_files(
    plain: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(cache, "write_files", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            asyncio.run(activate(plain.alpha, ["alpha"]))
    primary.remove(plain.alpha, "gamma", lost=False)
    token = primary.create_token(plain.alpha, NOW_US)
    for _ in range(2):
        asyncio.run(activate(plain.alpha, ["alpha"]))
    assert membership_of(plain.alpha).removed == ("gamma",)
    assert not (plain.alpha.data / cache.TOKENS).exists()
    primary.admit(plain.alpha, build_join_request(plain.gamma, "delta", token), NOW_US)


@pytest.mark.long
def test_join_token_works_once_and_only_through_a_controller(cluster: Cluster) -> None:
    token = primary.create_token(cluster.gamma, NOW_US)
    request = build_join_request(cluster.gamma, "delta", token)
    with pytest.raises(Refused, match="use one of alpha, beta"):
        primary.admit(cluster.gamma, request, NOW_US)
    primary.admit(cluster.beta, request, NOW_US)
    with pytest.raises(Refused, match="already used"):
        primary.admit(cluster.alpha, request, NOW_US)


def test_concurrent_change_is_repeated_on_the_newer_state(cluster: Cluster) -> None:
    attempts = []

    @checkout.retried
    def drain_first_device() -> None:
        with checkout.change(cluster.gamma) as state:
            if not attempts:
                ring_change.set_weight(cluster.beta, "1", 7)
            attempts.append(state)
            state.rings.write_draft(state.rings.draft().with_weight(0, 0))

    drain_first_device()
    assert len(attempts) == 2
    assert [d.weight for d in RingStore(cluster.gamma.ring).draft().devices[:2]] == [0, 7]


@pytest.mark.long
def test_crash_changes_no_file_and_a_commit_reaches_every_node(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = cache.read_cache(cluster.gamma.data)
    for module, step, is_committed in ((state_rows, "commit", False), (cache, "install", True)):
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):  # noqa: PT012
            patch.setattr(module, step, crash)
            ring_change.apply(cluster.gamma, None, NOW_US)
        assert cache.read_cache(cluster.gamma.data) == before
        checkout.refresh(cluster.alpha)
        assert (cache.read_cache(cluster.alpha.data) != before) == is_committed


def test_former_conductor_commits_nothing(cluster: Cluster) -> None:
    old = lease_of(cluster.alpha)
    files = RingFiles(RealEnv(), cluster.alpha, Fence("alpha", old.term))
    epoch = files.newest().readdressed({})
    with pytest.raises(Refused, match="must be one of the controllers"):
        take_over(cluster.gamma, old)
    take_over(cluster.beta, old)
    assert membership_of(cluster.beta).keeper == lease_of(cluster.beta).holder == "beta"
    with pytest.raises(Conflict, match="beta holds the lease"):
        asyncio.run(files.publish(epoch))
    with pytest.raises(Conflict, match="beta holds the lease"):
        take_over(cluster.alpha, old)
    assert files.newest().number == epoch.number - 1
    successor = RingFiles(RealEnv(), cluster.beta, Fence("beta", old.term + 1))
    asyncio.run(successor.publish(epoch))
    with pytest.raises(Conflict, match="outdated"):
        asyncio.run(successor.publish(epoch))


def test_epoch_for_an_aborted_goal_is_not_committed(cluster: Cluster) -> None:
    conductor = RingFiles(RealEnv(), cluster.alpha, Fence("alpha", lease_of(cluster.alpha).term))
    with checkout.change(cluster.alpha) as state:
        state.rings.write_goal(Goal(state.rings.draft(), 0, max(state.rings.numbers()), 1, 1))
    ring_change.abort_change(cluster.gamma, NOW_US)
    epoch = asyncio.run(conductor.next_epoch())
    assert epoch is not None
    with pytest.raises(Conflict, match="outdated"):
        asyncio.run(conductor.publish(epoch))


@pytest.mark.long
def test_files_that_are_newer_than_a_restored_database_are_committed(cluster: Cluster) -> None:
    with cluster.restored_afterwards():
        primary.readdress(cluster.beta, "gamma", "tls:127.0.0.2:7300")
        ring_change.set_throttle(cluster.beta, paused=True)
        key_rotation.rotate(cluster.beta, "objects")
        key_rotation.rotate_recovery_key(cluster.beta, is_shared=True)
    newest = cache.read_cache(cluster.beta.data)
    for node in (cluster.alpha, cluster.beta, cluster.alpha):
        checkout.refresh(node)
        sealed_keys.synchronize(node)
    adopted = cache.read_cache(cluster.alpha.data)
    assert adopted.epoch_number == newest.epoch_number
    assert not cache.newer_documents(newest.documents, adopted.documents)
    assert max(keyring.read(cluster.alpha.object_keys)) == 2
    assert recovery_key.generation(cluster.alpha) == 2
    assert recovery_key.ensure_key(cluster.alpha) == recovery_key.ensure_key(cluster.beta)


@pytest.mark.long
def test_forged_list_in_the_database_is_rejected(cluster: Cluster) -> None:
    signed = (cluster.alpha.identity / MEMBERSHIP_FILE).read_bytes()
    forged = signed.replace(b'"controllers": [', b'"controllers": ["gamma",')
    cluster.execute("UPDATE cluster_document SET body = ? WHERE name = ?", forged, cache.MEMBERSHIP)
    with pytest.raises(Corrupt, match="not signed"):
        checkout.refresh(cluster.beta)
    with pytest.raises(Corrupt, match="not signed"):
        primary.remove(cluster.alpha, "gamma", lost=False)


@pytest.mark.long
def test_changes_are_rejected_without_the_database(cluster: Cluster) -> None:
    config = cluster.beta.config()
    cluster.beta.write_config(msgspec.structs.replace(config, database="sqlite:////missing/db"))
    before = cache.read_cache(cluster.beta.data), SharedKeys(cluster.beta).read()
    with pytest.raises(Unavailable, match="nothing was changed"):
        ring_change.set_weight(cluster.beta, "0", 1)
    with pytest.raises(Unavailable, match="nothing was changed"):
        key_rotation.rotate(cluster.beta, "token")
    assert (cache.read_cache(cluster.beta.data), SharedKeys(cluster.beta).read()) == before


@pytest.mark.long
def test_rotation_survives_its_node_and_is_not_undone_by_a_stale_primary(cluster: Cluster) -> None:
    stale = SharedKeys(cluster.alpha).read()
    assert stale.keys() == {"credential", "objects", "token", "volume"}
    for _ in range(3):
        key_rotation.rotate(cluster.beta, "token")
    newest = SharedKeys(cluster.beta).read()
    stored = b"".join(
        body or b"" for (body,) in cluster.execute("SELECT body FROM cluster_document")
    )
    assert not any(secret in stored for secrets in newest.values() for secret in secrets.values())

    async def gossip() -> None:
        for node in (cluster.beta, cluster.gamma):
            poller = Gossip(RealEnv(), node, Trust(node.identity), lambda _: None)
            async with asyncio.timeout(30):
                while poller.peer_counts() != (2, 0) or not poller._compared.get("alpha"):
                    await poller.poll_once()
                    await asyncio.sleep(0.01)
            poller.close()

    cluster.serving(gossip)
    assert SharedKeys(cluster.beta).read() == SharedKeys(cluster.gamma).read() == newest
    assert SharedKeys(cluster.alpha).read() == stale
    sealed_keys.synchronize(cluster.alpha)
    assert SharedKeys(cluster.alpha).read() == newest


@pytest.mark.long
def test_only_a_listed_controller_gets_and_keeps_the_authority_key(cluster: Cluster) -> None:
    env = RealEnv()

    async def update(node: Installation) -> None:
        await asyncio.to_thread(checkout.refresh, node)
        await controllers.update_authority_key(env, node, membership_of(node))

    async def work() -> None:
        with pytest.raises(Conflict, match="gamma is not a controller"):
            await controllers.call_controller(env, cluster.gamma, wire.AUTHORITY_KEY)
        with pytest.raises(Refused, match="Keep at least one"):
            await set_controllers(cluster.alpha, ["gamma"])
        appointment = asyncio.create_task(set_controllers(cluster.beta, ["beta", "gamma"]))
        while not appointment.done():
            await update(cluster.alpha)
            await update(cluster.gamma)
        await appointment
        await update(cluster.alpha)

    cluster.serving(work)
    nodes = (cluster.alpha, cluster.beta, cluster.gamma)
    assert list(map(controllers.has_authority_key, nodes)) == [False, True, True]
    assert lease_of(cluster.gamma).holder == membership_of(cluster.gamma).keeper == "beta"
    with pytest.raises(Refused, match="ringstack ha replace beta"):
        primary.remove(cluster.gamma, "beta", lost=False)
    primary.remove(cluster.gamma, "alpha", lost=True, accept_loss=True)
