"""Tests of token keys: seamless rotation, file permissions and damaged files."""

from __future__ import annotations

from pathlib import Path

import pytest

from core.auth import keyring
from core.auth.authenticator import Authenticator
from core.auth.identity import Identity
from core.auth.keyring import Keyring
from core.auth.revocation import AUDIT, Revocation, RevocationList
from core.auth.token import encrypt_identity
from core.errors import Corrupt, Refused
from core.real import RealEnv

ENV = RealEnv()


@pytest.fixture
def ring(tmp_path: Path) -> Keyring:
    keyring.create(tmp_path / "keys", ENV)
    loaded = Keyring(tmp_path / "keys")
    loaded.load()
    return loaded


def token_of(ring: Keyring, audit: str = "AAAAAAAAAAAAAAAAAAAAAA") -> str:
    assert ring.primary is not None
    now_us = ENV.wall_us()
    identity = Identity(
        user_id="u", issued_us=now_us, expires_us=now_us + 10**9, audit_ids=(audit,)
    )
    return encrypt_identity(ring.primary, ENV.random_bytes(12), identity)


def test_tokens_survive_rotations_until_their_key_is_removed(ring: Keyring) -> None:
    """The staged key, the primary key and two secondary keys are kept.

    A token survives two rotations but not four.
    """
    first = token_of(ring)
    verifier = Authenticator(ENV, ring, RevocationList())
    for number in range(2, 4):
        assert keyring.rotate(ring.directory, ENV) == number
        assert ring.reload_if_changed()
        assert verifier.verify(first).user_id == "u"
    for _ in range(2):
        keyring.rotate(ring.directory, ENV)
    ring.reload_if_changed()
    with pytest.raises(Refused):
        verifier.verify(first)
    assert sorted(keyring.key_paths(ring.directory)) == [0, 3, 4, 5]


def test_staged_key_is_distributed_before_it_encrypts(ring: Keyring) -> None:
    """A service that has not reloaded can still decrypt tokens of the new primary key."""
    service = Keyring(ring.directory)
    service.load()
    keyring.rotate(ring.directory, ENV)
    ring.load()
    verifier = Authenticator(ENV, service, RevocationList())
    verifier._reloaded_us = ENV.wall_us()  # Prevent a reload.
    assert verifier.verify(token_of(ring)).user_id == "u"


def test_exposed_or_invalid_keys_prevent_startup(ring: Keyring) -> None:
    """Failing is safer than encrypting with a key that is not secret."""
    path = ring.directory / "1"
    path.chmod(0o644)
    with pytest.raises(Corrupt, match="chmod"):
        ring.load()
    path.chmod(0o600)
    path.write_text("short")
    with pytest.raises(Corrupt):
        ring.load()
    for key_path in keyring.key_paths(ring.directory).values():
        key_path.unlink()
    with pytest.raises(Corrupt, match="no token keys"):
        ring.load()


def test_creating_keys_is_idempotent(ring: Keyring) -> None:
    """A restart never replaces existing keys."""
    before = {
        number: path.read_text() for number, path in keyring.key_paths(ring.directory).items()
    }
    keyring.create(ring.directory, ENV)
    after = {number: path.read_text() for number, path in keyring.key_paths(ring.directory).items()}
    assert before == after
    assert before[0] != before[1]


def test_revocation_and_expiry_apply_to_cached_tokens(ring: Keyring) -> None:
    """The cache of verified tokens only avoids decrypting them again."""
    revoked = RevocationList()
    verifier = Authenticator(ENV, ring, revoked)
    token = token_of(ring)
    verifier.verify(token)
    revoked.add(Revocation(1, AUDIT, "AAAAAAAAAAAAAAAAAAAAAA", ENV.wall_us()))
    with pytest.raises(Refused) as caught:
        verifier.verify(token)
    assert caught.value.code == "RevokedToken"
    assert ring.primary is not None
    expired_token = encrypt_identity(
        ring.primary, ENV.random_bytes(12), Identity(user_id="u", expires_us=1)
    )
    for _ in range(2):
        with pytest.raises(Refused) as caught:
            verifier.verify(expired_token)
        assert caught.value.code == "ExpiredToken"
