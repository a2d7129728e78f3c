"""The cluster's certificate authority, whose key only the primary node and controllers hold.

All keys are Ed25519. Certificates effectively never expire. A node is revoked immediately through
the membership list, not by a date that a wrong clock could reach early.
"""

from __future__ import annotations

import datetime as dt
import hashlib
import hmac
import os
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature, InvalidTag
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
    load_pem_public_key,
)
from cryptography.x509.oid import NameOID

from core.errors import Corrupt, Refused
from core.real import make_directory, write_durably
from core.rpc.membership import (
    Membership,
    Signed,
    decode_signed,
    encode_signed,
    signed_bytes,
    signed_payload,
)
from core.rpc.mtls import AUTHORITY, AUTHORITY_KEY, CERTIFICATE, KEY, MEMBERSHIP_FILE

NOT_BEFORE = dt.datetime(2000, 1, 1, tzinfo=dt.UTC)
NOT_AFTER = dt.datetime(2200, 1, 1, tzinfo=dt.UTC)
SEALING_PURPOSE = b"ringstack sealed documents"
NONCE_BYTES = 12


def create_authority(directory: Path, installation: str) -> None:
    """Create the authority's public certificate and the primary node's signing key."""
    make_directory(directory)
    key = Ed25519PrivateKey.generate()
    certificate = _certificate(
        f"ringstack {installation}", key.public_key(), f"ringstack {installation}", key, is_ca=True
    )
    write_durably(directory / AUTHORITY_KEY, _private_pem(key))
    write_durably(directory / AUTHORITY, certificate)


def ensure_node_key(directory: Path) -> bytes:
    """Create this node's private key if it is missing, and return the public key as PEM."""
    make_directory(directory)
    path = directory / KEY
    if not path.exists():
        write_durably(path, _private_pem(Ed25519PrivateKey.generate()))
    return (
        _load_key(path).public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    )


def issue(directory: Path, name: str, public_pem: bytes) -> bytes:
    """Issue a PEM certificate for a node.

    Raises:
        Refused: The public key is not a valid Ed25519 key, or this is not the primary node.
    """
    try:
        public = load_pem_public_key(public_pem)
    except ValueError as error:
        raise Refused("BadKey", f"the node's key cannot be read: {error}") from None
    if not isinstance(public, Ed25519PublicKey):
        raise Refused("BadKey", "the node's key is not an Ed25519 key")
    authority = x509.load_pem_x509_certificate((directory / AUTHORITY).read_bytes())
    issuer = authority.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value
    return _certificate(name, public, str(issuer), _load_key(directory / AUTHORITY_KEY))


def store_certificate(directory: Path, certificate: bytes, authority: bytes) -> None:
    """Store this node's certificate and the authority's certificate durably."""
    make_directory(directory)
    write_durably(directory / AUTHORITY, authority)
    write_durably(directory / CERTIFICATE, certificate)


def fingerprint(authority_pem: bytes) -> bytes:
    """Return the SHA-256 digest of an authority certificate, or raise Corrupt."""
    try:
        certificate = x509.load_pem_x509_certificate(authority_pem)
    except ValueError as error:
        raise Corrupt("BadCertificate", f"invalid certificate: {error}") from None
    return hashlib.sha256(certificate.public_bytes(Encoding.DER)).digest()


def sign(directory: Path, membership: Membership) -> Signed:
    """Sign a membership list. Raises Refused on any node but the primary."""
    return Signed(membership, _load_key(directory / AUTHORITY_KEY).sign(signed_bytes(membership)))


def verify(authority_pem: bytes, data: bytes | memoryview) -> Signed:
    """Decode a membership list and verify the primary node's signature.

    Raises:
        Corrupt: The list is malformed or the signature is invalid.
    """
    signed = decode_signed(data)
    public = x509.load_pem_x509_certificate(authority_pem).public_key()
    assert isinstance(public, Ed25519PublicKey)
    try:
        public.verify(signed.signature, signed_payload(data))
    except InvalidSignature:
        raise Corrupt(
            "BadSignature", "the primary node has not signed this membership list"
        ) from None
    return signed


def store_membership(directory: Path, signed: Signed) -> None:
    """Replace the stored membership list durably."""
    write_durably(directory / MEMBERSHIP_FILE, encode_signed(signed))


def store_authority_key(directory: Path, pem: bytes) -> None:
    """Store the CA key that a controller sent, or raise Corrupt if it is not this cluster's."""
    authority = x509.load_pem_x509_certificate((directory / AUTHORITY).read_bytes())
    try:
        is_valid = load_pem_private_key(pem, None).public_key() == authority.public_key()
    except (ValueError, TypeError):
        is_valid = False
    if not is_valid:
        raise Corrupt("BadKey", "the received CA key does not match the cluster's certificate")
    write_durably(directory / AUTHORITY_KEY, pem)


def seal(directory: Path, name: str, body: bytes) -> bytes:
    """Encrypt a document for the holders of the CA key, or raise Refused without that key."""
    nonce = os.urandom(NONCE_BYTES)
    return nonce + _sealing_cipher(directory).encrypt(nonce, body, name.encode())


def unseal(directory: Path, name: str, sealed: bytes) -> bytes:
    """Decrypt a document that was sealed under the same name, or raise Corrupt or Refused."""
    cipher = _sealing_cipher(directory)
    try:
        return cipher.decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], name.encode())
    except (InvalidTag, ValueError):
        raise Corrupt("BadDocument", f"{name} in the database failed verification") from None


def _sealing_cipher(directory: Path) -> AESGCM:
    secret = _load_key(directory / AUTHORITY_KEY).private_bytes_raw()
    return AESGCM(hmac.digest(secret, SEALING_PURPOSE, "sha256"))


def key_usage(*, is_ca: bool) -> x509.KeyUsage:
    """Return the key usage extension of a CA's or a node's certificate."""
    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _certificate(
    name: str,
    public: Ed25519PublicKey,
    issuer: str,
    key: Ed25519PrivateKey,
    *,
    is_ca: bool = False,
) -> bytes:
    certificate = (
        x509.CertificateBuilder()
        .subject_name(_name(name))
        .issuer_name(_name(issuer))
        .public_key(public)
        .serial_number(int.from_bytes(os.urandom(16), "big") >> 1 or 1)
        .not_valid_before(NOT_BEFORE)
        .not_valid_after(NOT_AFTER)
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=0 if is_ca else None), True)
        .add_extension(key_usage(is_ca=is_ca), True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), False)
        .sign(key, None)
    )
    return certificate.public_bytes(Encoding.PEM)


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text[:64])])


def _private_pem(key: Ed25519PrivateKey) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _load_key(path: Path) -> Ed25519PrivateKey:
    try:
        key = load_pem_private_key(path.read_bytes(), None)
    except FileNotFoundError:
        raise Refused(
            "NotKeeper", f"{path} does not exist: this operation must run on the primary node"
        ) from None
    except ValueError as error:
        raise Corrupt("BadKey", f"{path}: {error}") from None
    if not isinstance(key, Ed25519PrivateKey):
        raise Corrupt("BadKey", f"{path} is not an Ed25519 key")
    return key
