"""Bearer tokens: identities encrypted with AES-256-GCM and verified locally. Pure.

A token is `rs1.` followed by the base64url encoding of a key fingerprint (4 bytes), a nonce (12),
the ciphertext and a tag (16). The plaintext is a compact msgpack array in which UUIDs take 16
bytes. Only canonical Base64 is accepted, so flipping any bit invalidates a token.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from core.auth.identity import Identity
from core.decoding import DECODE_ERRORS
from core.errors import Refused

PREFIX = "rs1."
KEY_BYTES = 32
FINGERPRINT_BYTES = 4
NONCE_BYTES = 12
UUID_BYTES = 16
TOKEN_CHARS_MAX = 4096
FORMAT = 1
# Prefix of the auth receipt for a login that lacks a factor. No service accepts it as a token.
RECEIPT_PREFIX = "rsr1."
METHODS = (
    "password",
    "token",
    "totp",
    "application_credential",
    "trust",
    "mapped",
    "openid",
    "ec2credential",
    "oauth2_credential",
    "external",
    "s3",
)
_METHOD_BITS = {name: 1 << number for number, name in enumerate(METHODS)}


class Key(NamedTuple):
    """A token encryption key and the fingerprint by which tokens refer to it."""

    fingerprint: bytes
    cipher: AESGCM


def key_of(secret: bytes) -> Key:
    """Return the key for a secret of 32 random bytes."""
    assert len(secret) == KEY_BYTES
    return Key(hashlib.sha256(b"print" + secret).digest()[:FINGERPRINT_BYTES], AESGCM(secret))


class _Payload(msgspec.Struct, array_like=True, frozen=True):
    """The plaintext of a token; the field order is the wire format."""

    format: int
    methods: int
    user: bytes
    user_domain: bytes
    scope: str  # "p" (project), "d" (domain), "s" (system) or "" (unscoped).
    target: bytes
    target_domain: bytes
    roles: tuple[str, ...]
    issued_us: int
    lasts_us: int
    audits: tuple[bytes, ...]
    trust: bytes = b""
    application_credential: bytes = b""
    access_limited: bool = False
    federation: tuple[str, str, tuple[bytes, ...]] | None = None
    thumbprint: str = ""
    user_name: str = ""
    project_name: str = ""
    trustor: bytes = b""


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(_Payload)
_HEX = frozenset("0123456789abcdef")


def _pack(text: str) -> bytes:
    """Encode a UUID without dashes as its 16 bytes, and any other text as `~` plus UTF-8.

    If such text would take exactly 16 bytes, it gets a second `~`. The length alone therefore
    identifies a UUID.
    """
    if len(text) == 32 and _HEX.issuperset(text):
        return bytes.fromhex(text)
    packed = b"~" + text.encode()
    return b"~" + packed if len(packed) == UUID_BYTES else packed


def _unpack(packed: bytes) -> str:
    return packed.hex() if len(packed) == UUID_BYTES else packed.lstrip(b"~").decode()


def _audit(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "==")


def encrypt_identity(key: Key, nonce: bytes, identity: Identity, prefix: str = PREFIX) -> str:
    """Encrypt an identity into a token; the 12-byte `nonce` must never be reused.

    The prefix is authenticated, so one kind of token cannot be used as another.
    """
    scope, target = "", ""
    if identity.project_id:
        scope, target = "p", identity.project_id
    elif identity.domain_id:
        scope, target = "d", identity.domain_id
    elif identity.system:
        scope = "s"
    federation = None
    if identity.federation is not None:
        provider, protocol, groups = identity.federation
        federation = (provider, protocol, tuple(map(_pack, groups)))
    payload = _Payload(
        FORMAT,
        sum(_METHOD_BITS[method] for method in set(identity.methods)),
        _pack(identity.user_id),
        _pack(identity.user_domain_id),
        scope,
        _pack(target),
        _pack(identity.project_domain_id),
        identity.roles,
        identity.issued_us,
        identity.expires_us - identity.issued_us,
        tuple(map(_audit, identity.audit_ids)),
        _pack(identity.trust_id),
        _pack(identity.application_credential_id),
        identity.access_limited,
        federation,
        identity.thumbprint,
        identity.user_name,
        identity.project_name,
        _pack(identity.trustor_id) if identity.trustor_id else b"",
    )
    encrypted = (
        key.fingerprint
        + nonce
        + key.cipher.encrypt(nonce, _encoder.encode(payload), prefix.encode())
    )
    return prefix + base64.urlsafe_b64encode(encrypted).decode().rstrip("=")


def decrypt_identity(keys: Mapping[bytes, Key], token: str, prefix: str = PREFIX) -> Identity:
    """Decrypt a token and return its identity, without checking expiry or revocation.

    Raises:
        Refused: With code UnknownKey if its key is not in `keys`, otherwise BadToken.
    """
    if not token.startswith(prefix) or len(token) > TOKEN_CHARS_MAX:
        raise Refused("BadToken", "this is not a token")
    text = token[len(prefix) :]
    try:
        encrypted = base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
    except (binascii.Error, ValueError):
        raise Refused("BadToken", "the token is not base64") from None
    if base64.urlsafe_b64encode(encrypted).decode().rstrip("=") != text:
        raise Refused("BadToken", "the token is not in its canonical form")
    key = keys.get(encrypted[:FINGERPRINT_BYTES])
    if key is None:
        raise Refused("UnknownKey", "the token's key is not known")
    nonce = encrypted[FINGERPRINT_BYTES : FINGERPRINT_BYTES + NONCE_BYTES]
    try:
        payload = _decoder.decode(
            key.cipher.decrypt(nonce, encrypted[FINGERPRINT_BYTES + NONCE_BYTES :], prefix.encode())
        )
    except (InvalidTag, ValueError, *DECODE_ERRORS):
        raise Refused("BadToken", "the token failed verification") from None
    return _identity(payload)


def _identity(payload: _Payload) -> Identity:
    if payload.format != FORMAT:
        raise Refused("BadToken", "the token has an unsupported format")
    scope: dict[str, Any] = {}
    if payload.scope == "p":
        scope["project_id"] = _unpack(payload.target)
        scope["project_name"] = payload.project_name
        scope["project_domain_id"] = _unpack(payload.target_domain)
    elif payload.scope == "d":
        scope["domain_id"] = _unpack(payload.target)
    elif payload.scope == "s":
        scope["system"] = True
    federation = None
    if payload.federation is not None:
        provider, protocol, groups = payload.federation
        federation = (provider, protocol, tuple(map(_unpack, groups)))
    return Identity(
        user_id=_unpack(payload.user),
        user_name=payload.user_name,
        user_domain_id=_unpack(payload.user_domain),
        roles=payload.roles,
        methods=_methods(payload.methods),
        issued_us=payload.issued_us,
        expires_us=payload.issued_us + payload.lasts_us,
        audit_ids=tuple(map(audit_text, payload.audits)),
        trust_id=_unpack(payload.trust),
        trustor_id=_unpack(payload.trustor),
        application_credential_id=_unpack(payload.application_credential),
        access_limited=payload.access_limited,
        federation=federation,
        thumbprint=payload.thumbprint,
        **scope,
    )


def _methods(bits: int) -> tuple[str, ...]:
    return tuple(name for name, bit in _METHOD_BITS.items() if bits & bit)


def audit_text(raw: bytes) -> str:
    """Encode 16 random bytes as an audit ID."""
    return base64.urlsafe_b64encode(raw).decode().rstrip("=")
