"""Tests for master key rotation and for named keys in the store."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from core.auth import keyring
from core.errors import Corrupt, PreconditionFailed, Refused, Unavailable
from core.real import RealEnv
from proxy.encryption.envelope import kms_key_name
from store.master_keys import (
    CACHE_TTL_US,
    CLUSTER_KEY_VERSIONS_MAX,
    FileMasterKeys,
    FixedMasterKeys,
    StoredKeys,
    keys_of,
)
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES

ENV = RealEnv()
SALT = b"s" * 16


class Clock(RealEnv):
    """An environment with a clock that the test controls."""

    now_us = 1_000_000_000

    def wall_us(self) -> int:
        return self.now_us


@pytest.fixture
def env() -> Clock:
    return Clock()


@pytest.fixture
def keys(env: Clock) -> StoredKeys:
    return StoredKeys(MemoryStore(env.wall_us, POLICIES), env, FixedMasterKeys(b"m" * 32))


def test_secrets_wrapped_by_old_versions_still_unwrap(tmp_path: Path) -> None:
    """Other machines can also read new data immediately, as they hold the next version."""
    keyring.create(tmp_path / "keys", ENV)
    masters = FileMasterKeys(tmp_path / "keys")
    before_rotation = masters.current()
    wrapped_secrets = []
    for _ in range(6):
        wrapped_secrets.append(masters.current().wrap(b"secret", b"bound", SALT))
        keyring.rotate(tmp_path / "keys", ENV, CLUSTER_KEY_VERSIONS_MAX)
    current_keys = FileMasterKeys(tmp_path / "keys").current()
    assert [current_keys.unwrap(mark, wrapped, b"bound") for mark, wrapped in wrapped_secrets] == [
        b"secret"
    ] * 6
    assert len({mark for mark, _ in wrapped_secrets}) == 6
    # That version was already staged before the rotation.
    assert before_rotation.unwrap(*wrapped_secrets[1], b"bound") == b"secret"


def test_missing_key_files_raise_unavailable(tmp_path: Path) -> None:
    """The node picks up the keys once they arrive."""
    masters = FileMasterKeys(tmp_path / "keys")
    with pytest.raises(Unavailable):
        masters.current()
    keyring.create(tmp_path / "keys", ENV)
    assert masters.current().newest


def test_damaged_or_world_readable_key_files_are_rejected(tmp_path: Path) -> None:
    keyring.create(tmp_path / "keys", ENV)
    (tmp_path / "keys" / "1").chmod(0o644)
    with pytest.raises(Corrupt):
        FileMasterKeys(tmp_path / "keys").current()
    (tmp_path / "keys" / "1").chmod(0o600)
    (tmp_path / "keys" / "1").write_text("ab")
    with pytest.raises(Corrupt):
        FileMasterKeys(tmp_path / "keys").current()


def test_unwrapping_requires_the_same_bound_data() -> None:
    """A missing key raises Unavailable, and a mismatch raises Corrupt."""
    keys = keys_of([b"a" * 32])
    mark, wrapped_secret = keys.wrap(b"secret", b"here", SALT)
    with pytest.raises(Corrupt):
        keys.unwrap(mark, wrapped_secret, b"there")
    with pytest.raises(Unavailable):
        keys_of([b"b" * 32]).unwrap(mark, wrapped_secret, b"here")


def test_named_keys_can_be_created_rotated_and_listed(keys: StoredKeys) -> None:
    """A name can be used only once."""

    async def scenario() -> None:
        assert await keys.names() == []
        created = await keys.create("invoices")
        assert (await keys.get("invoices")).versions == created.versions
        with pytest.raises(PreconditionFailed):
            await keys.create("invoices")
        assert (await keys.rotate("invoices")).versions[:1] == created.versions
        assert len((await keys.get("invoices")).versions) == 2
        assert await keys.names() == ["invoices"]

    asyncio.run(scenario())


def test_disabling_a_key_reaches_other_processes_within_seconds(
    keys: StoredKeys, env: Clock
) -> None:
    """Another process caches the key for CACHE_TTL_US."""
    other = StoredKeys(keys._store, env, keys._masters)

    async def scenario() -> None:
        await keys.create("k")
        assert (await other.get("k")).enabled
        await keys.enable("k", enabled=False)
        assert (await other.get("k")).enabled
        env.now_us += CACHE_TTL_US
        assert not (await other.get("k")).enabled

    asyncio.run(scenario())


@pytest.mark.parametrize("name", ["", "default", "a/b", "-x", "x" * 129, "a\0b"])
def test_invalid_key_names_are_rejected(keys: StoredKeys, name: str) -> None:
    """Creation fails, and a lookup reports that the key does not exist."""

    async def scenario() -> None:
        with pytest.raises(Refused):
            await keys.create(name)
        with pytest.raises(Refused, match="does not exist"):
            await keys.get(name)

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("key_id", "name"),
    [
        ("invoices", "invoices"),
        ("alias/invoices", "invoices"),
        ("arn:aws:kms:us-east-1:111122223333:key/invoices", "invoices"),
        ("arn:aws:kms:us-east-1:111122223333:alias/invoices", "invoices"),
        ("alias/aws/s3", ""),
        ("default", ""),
        ("arn:nothing", "arn:nothing"),
    ],
)
def test_key_name_is_extracted_from_aliases_and_arns(key_id: str, name: str) -> None:
    assert kms_key_name(key_id) == name
