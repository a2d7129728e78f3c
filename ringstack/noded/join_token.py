"""Join tokens: single-use, time-limited strings that admit one machine.

A token contains a secret, of which only a hash is stored. It also contains the authority's
fingerprint, so that the machine can verify the cluster before sending the secret.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
from pathlib import Path

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Refused
from core.real import write_durably

FILE = "tokens.json"
PREFIX = "rsj1."
FINGERPRINT_BYTES = 32
SECRET_BYTES = 24
TOKENS_MAX = 1000


class StoredToken(msgspec.Struct, frozen=True):
    """The stored form of a token: the secret's digest and the expiry time."""

    digest: bytes
    until_us: int


def encode_token(fingerprint: bytes, secret: bytes) -> str:
    """Return the token string that the operator copies."""
    return PREFIX + base64.urlsafe_b64encode(fingerprint + secret).decode()


def decode_token(text: str) -> tuple[bytes, bytes]:
    """Return a token's fingerprint and secret, raising Refused if it is malformed."""
    try:
        data = base64.urlsafe_b64decode(text.strip().removeprefix(PREFIX))
    except (ValueError, binascii.Error):
        data = b""
    if not text.strip().startswith(PREFIX) or len(data) != FINGERPRINT_BYTES + SECRET_BYTES:
        raise Refused("BadToken", "this is not a token created by `ringstack node token`")
    return data[:FINGERPRINT_BYTES], data[FINGERPRINT_BYTES:]


def store(directory: Path, secret: bytes, *, until_us: int, now_us: int) -> None:
    """Store a token until it is used or expires.

    Raises:
        Refused: There are already `TOKENS_MAX` unused tokens.
    """
    unexpired = [token for token in _load(directory) if token.until_us > now_us]
    if len(unexpired) >= TOKENS_MAX:
        raise Refused("TooManyTokens", "there are too many unused join tokens")
    _store(directory, [*unexpired, StoredToken(_digest(secret), until_us)])


def check(directory: Path, secret: bytes, now_us: int) -> None:
    """Raise Refused unless the token is stored and has not expired."""
    digest = _digest(secret)
    matches = [token for token in _load(directory) if hmac.compare_digest(token.digest, digest)]
    if not any(token.until_us > now_us for token in matches):
        raise Refused("BadToken", "the token is unknown, already used or too old: create a new one")


def use(directory: Path, secret: bytes) -> None:
    """Delete a token, so that it cannot be used again."""
    digest = _digest(secret)
    _store(directory, [token for token in _load(directory) if token.digest != digest])


def _digest(secret: bytes) -> bytes:
    return hashlib.sha256(secret).digest()


def _load(directory: Path) -> list[StoredToken]:
    try:
        return msgspec.json.decode((directory / FILE).read_bytes(), type=list[StoredToken])
    except (FileNotFoundError, *DECODE_ERRORS):
        return []


def _store(directory: Path, tokens: list[StoredToken]) -> None:
    write_durably(directory / FILE, msgspec.json.encode(tokens))
