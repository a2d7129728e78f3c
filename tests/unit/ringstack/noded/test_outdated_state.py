"""With high availability, outdated files or rows never undo a key rotation or a node removal."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import msgspec
import pytest
import sqlalchemy as sa

from core.auth import keyring
from core.errors import Unavailable
from core.installation import Installation
from core.real import RealEnv
from core.rpc.mtls import Trust
from ring.store import RingStore
from ringstack.noded import certificate_authority, gossip, key_rotation, primary, wire
from ringstack.noded.backup import recovery_key
from ringstack.noded.cluster_state import cache, sealed_keys, staging, tables
from ringstack.noded.cluster_state.transactions import open_session
from ringstack.noded.role import Role
from tests.unit.ringstack.noded.cluster import NOW_US, add_node, create_primary


@pytest.fixture
def controller(tmp_path: Path) -> Installation:
    """Provide a controller whose keys are in a database."""
    alpha, url = create_primary(tmp_path / "alpha"), f"sqlite:///{tmp_path}/shared.db"
    alpha.write_config(msgspec.structs.replace(alpha.config(), database=url))
    membership = primary.membership_of(alpha).with_controllers(["alpha"], "alpha")
    signed = certificate_authority.sign(alpha.identity, membership)
    certificate_authority.store_membership(alpha.identity, signed)
    with sa.create_engine(url, poolclass=sa.NullPool).begin() as connection:
        tables.metadata.create_all(connection)
        lease = {"id": "primary", "holder": "alpha", "term": 1, "renewed_us": 0}
        connection.execute(sa.insert(tables.lease), lease)
    keyring.create(alpha.object_keys, RealEnv())
    sealed_keys.synchronize(alpha)
    return alpha


def fetch_object_keys(controller: Installation, secrets: dict[int, bytes]) -> dict[int, bytes]:
    """Let the controller poll a node that is not a controller, and return the resulting keyring."""
    env, trust = RealEnv(), Trust(controller.identity)
    role = Role(env, controller, trust)
    poller = gossip.Gossip(env, controller, trust, lambda _: None, bool, role.load_committed_keys)
    reply = mock.AsyncMock(return_value=wire.encode({"objects": secrets}))
    with mock.patch.object(gossip, "call_node", reply):
        asyncio.run(poller._compare_keys(mock.Mock(), "gamma", b"digest"))
    return keyring.read(controller.object_keys)


def test_controller_that_missed_rotations_does_not_activate_its_old_key(
    controller: Installation,
) -> None:
    stale, config = keyring.read(controller.object_keys), controller.config()
    for _ in range(2):
        key_rotation.rotate(controller, "objects", 100)
    newest = keyring.read(controller.object_keys)
    keyring.replace(controller.object_keys, stale)

    controller.write_config(msgspec.structs.replace(config, database="sqlite:////missing/db"))
    assert fetch_object_keys(controller, newest) == stale
    controller.write_config(config)
    assert fetch_object_keys(controller, newest) == newest

    unknown_key = b"u" * 32
    merged = fetch_object_keys(controller, newest | {9: unknown_key})
    assert set(merged.values()) == {*newest.values(), unknown_key}
    assert merged[max(merged)] == newest[max(newest)]


def test_synchronization_keeps_a_recovery_key_that_is_being_rotated(
    controller: Installation, monkeypatch: pytest.MonkeyPatch
) -> None:
    old_key = recovery_key.ensure_key(controller)

    @contextlib.contextmanager
    def locked_after_rotation(directory: Path) -> Iterator[None]:
        monkeypatch.undo()
        recovery_key.rotate_key(controller, NOW_US)
        with keyring.locked(directory):
            yield

    monkeypatch.setattr(recovery_key, "locked", locked_after_rotation)
    sealed_keys.synchronize(controller)
    assert recovery_key.ensure_key(controller) != old_key
    assert recovery_key.generation(controller) == 2


def test_restored_draft_loses_the_devices_of_a_node_that_was_removed_later(tmp_path: Path) -> None:
    alpha, directory = create_primary(tmp_path / "alpha"), tmp_path / "staging"
    add_node(alpha, tmp_path / "beta", "beta")
    restored = staging.read_state(alpha.data)
    primary.remove(alpha, "beta", lost=False)
    directory.mkdir()
    staging._write_state(directory, restored)
    staging._adopt_newer(alpha, directory, cache.read_cache(alpha.data), restored)
    assert {device.node for device in RingStore(directory / "ring").draft().devices} == {"alpha"}


def test_key_of_a_former_controller_does_not_replace_the_shared_key(
    controller: Installation,
) -> None:
    shared = recovery_key.ensure_key(controller)
    key_rotation.rotate_recovery_key(controller, is_shared=False)
    sealed_keys.synchronize(controller)
    assert recovery_key.ensure_key(controller) == shared


def test_unexpected_sql_error_is_reported_as_an_outage(controller: Installation) -> None:
    with open_session(controller) as session, pytest.raises(Unavailable, match="no such column"):
        session.read(lambda db, _: db.execute(sa.select(sa.column("missing"))))
