"""Master keys: files that rotate without losing anything, and named keys in the store."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from core.auth import keyring
from core.errors import Corrupt, PreconditionFailed, Refused, Unavailable
from core.real import RealEnv
from proxy.encryption.envelope import name_of
from proxy.encryption.master_keys import (
    KEPT_MAX,
    REMEMBERED_US,
    FileMasters,
    FixedMasters,
    StoredKeys,
    keys_of,
)
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES

ENV = RealEnv()
SALT = b"s" * 16


class Clock(RealEnv):
    """Time that the test moves."""

    now_us = 1_000_000_000

    def wall_us(self) -> int:
        return self.now_us


@pytest.fixture
def env() -> Clock:
    return Clock()


@pytest.fixture
def keys(env: Clock) -> StoredKeys:
    return StoredKeys(MemoryStore(env.wall_us, POLICIES), env, FixedMasters(b"m" * 32))


def test_what_an_old_version_has_sealed_still_opens(tmp_path: Path) -> None:
    """After any number of rotations; other machines can read at once, the next version lies there already."""
    keyring.create(tmp_path / "keys", ENV)
    masters = FileMasters(tmp_path / "keys")
    there = masters.current()
    sealed = []
    for _ in range(6):
        sealed.append(masters.current().seal(b"secret", b"bound", SALT))
        keyring.rotate(tmp_path / "keys", ENV, KEPT_MAX)
    now = FileMasters(tmp_path / "keys").current()
    assert [now.open(mark, one, b"bound") for mark, one in sealed] == [b"secret"] * 6
    assert len({mark for mark, _ in sealed}) == 6
    assert there.open(*sealed[1], b"bound") == b"secret"  # it was the staged one then


def test_without_files_nothing_is_sealed(tmp_path: Path) -> None:
    """A node that was not given them says so, and takes them when they come."""
    masters = FileMasters(tmp_path / "keys")
    with pytest.raises(Unavailable):
        masters.current()
    keyring.create(tmp_path / "keys", ENV)
    assert masters.current().newest


def test_damaged_or_open_files_are_refused(tmp_path: Path) -> None:
    """Neither is taken for a key."""
    keyring.create(tmp_path / "keys", ENV)
    (tmp_path / "keys" / "1").chmod(0o644)
    with pytest.raises(Corrupt):
        FileMasters(tmp_path / "keys").current()
    (tmp_path / "keys" / "1").chmod(0o600)
    (tmp_path / "keys" / "1").write_text("ab")
    with pytest.raises(Corrupt):
        FileMasters(tmp_path / "keys").current()


def test_a_key_opens_only_what_it_was_bound_to() -> None:
    """And a key that is not there is told from one that does not fit."""
    keys = keys_of([b"a" * 32])
    mark, sealed = keys.seal(b"secret", b"here", SALT)
    with pytest.raises(Corrupt):
        keys.open(mark, sealed, b"there")
    with pytest.raises(Unavailable):
        keys_of([b"b" * 32]).open(mark, sealed, b"here")


def test_named_keys_live_in_the_store(keys: StoredKeys) -> None:
    """Made, rotated and listed; a name is taken once."""

    async def work() -> None:
        assert await keys.names() == []
        made = await keys.create("invoices")
        assert (await keys.get("invoices")).versions == made.versions
        with pytest.raises(PreconditionFailed):
            await keys.create("invoices")
        assert (await keys.rotate("invoices")).versions[:1] == made.versions
        assert len((await keys.get("invoices")).versions) == 2
        assert await keys.names() == ["invoices"]

    asyncio.run(work())


def test_a_disabled_key_is_known_everywhere_within_seconds(keys: StoredKeys, env: Clock) -> None:
    """Another process remembers it that long."""
    other = StoredKeys(keys._store, env, keys._masters)

    async def work() -> None:
        await keys.create("k")
        assert (await other.get("k")).enabled
        await keys.enable("k", enabled=False)
        assert (await other.get("k")).enabled
        env.now_us += REMEMBERED_US
        assert not (await other.get("k")).enabled

    asyncio.run(work())


@pytest.mark.parametrize("name", ["", "default", "a/b", "-x", "x" * 129, "a\0b"])
def test_bad_names_are_refused(keys: StoredKeys, name: str) -> None:
    """When a key is made, and when one is asked for there is none."""

    async def work() -> None:
        with pytest.raises(Refused):
            await keys.create(name)
        with pytest.raises(Refused, match="does not exist"):
            await keys.get(name)

    asyncio.run(work())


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
def test_key_ids_have_many_forms(key_id: str, name: str) -> None:
    """Names, aliases and ARNs mean the same key."""
    assert name_of(key_id) == name
