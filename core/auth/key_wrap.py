"""Encryption of one key under another, with AES-256-GCM and a derived key. Pure."""

from __future__ import annotations

import hashlib
import hmac

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

SALT_BYTES = 16
NONCE_BYTES = 12
_DOMAIN = b"ringstack seal 1"
# A fixed nonce is safe because each derived key encrypts only once.
_NONCE = bytes(NONCE_BYTES)
DEFAULT_KEY_NAME = "default"  # The KMS key used when none is named, which is the cluster key.


def derive_cipher(key: bytes, domain: bytes, salt: bytes) -> AESGCM:
    """Derive a cipher for one use of a key, from a domain and a salt."""
    return AESGCM(hmac.digest(key, domain + salt, hashlib.sha256))


def wrap(key: bytes, secret: bytes, associated_data: bytes, salt: bytes) -> bytes:
    """Encrypt a secret with a key. `salt` must be random and never reused."""
    assert len(salt) == SALT_BYTES
    return salt + derive_cipher(key, _DOMAIN, salt).encrypt(_NONCE, secret, associated_data)


def unwrap(key: bytes, wrapped: bytes, associated_data: bytes) -> bytes | None:
    """Decrypt a wrapped secret. Return None if the key is wrong or any input changed."""
    salt, rest = wrapped[:SALT_BYTES], wrapped[SALT_BYTES:]
    try:
        return derive_cipher(key, _DOMAIN, salt).decrypt(_NONCE, rest, associated_data)
    except InvalidTag:
        return None
