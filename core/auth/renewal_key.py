"""Renewal keys, which let a login exchange a valid token for one that expires later.

A key is an encrypted identity with a prefix of its own, so no service accepts it as a token. It
names the user, the audit chain of the login's tokens, and the time at which renewal ends.
"""

from __future__ import annotations

from core.auth.identity import Identity
from core.auth.keyring import Keyring
from core.auth.token import NONCE_BYTES, audit_text, decrypt_identity, encrypt_identity
from core.env import Env

HEADER = "ringstack-renewal-key"
PREFIX = "rsk1."
# Must stay below `REVOCATION_RETENTION_US`, or a key would outlive its revocation.
LIFETIME_US = 12 * 3_600_000_000


def for_login(env: Env, token: Identity) -> Identity:
    """Return the contents of a new key for the first token of a login."""
    return Identity(
        user_id=token.user_id,
        user_domain_id=token.user_domain_id,
        issued_us=token.issued_us,
        expires_us=token.issued_us + LIFETIME_US,
        # With its own audit ID, the key survives the revocation of a single token.
        audit_ids=(audit_text(env.random_bytes(16)), token.chain_id),
    )


def encrypt(env: Env, keyring: Keyring, contents: Identity) -> str:
    """Encrypt the contents of a key with the primary token key."""
    assert keyring.primary is not None
    return encrypt_identity(keyring.primary, env.random_bytes(NONCE_BYTES), contents, PREFIX)


def decrypt(keyring: Keyring, key: str) -> Identity:
    """Return the contents of a key, without checking expiry or revocation.

    Raises:
        Refused: The key is malformed, or its token key has been deleted.
    """
    return decrypt_identity(keyring.keys, key, PREFIX)
