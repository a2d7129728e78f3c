"""Generated HTTPS certificates, which clients trust once they have the cloud's CA file.

The key of the certificate authority (CA) is derived from the installation key. Every node can
therefore issue its own certificate without the other nodes, and a restored cloud keeps its CA.

All keys are ECDSA P-256, because browsers reject Ed25519.
"""

from __future__ import annotations

import datetime as dt
import hmac
import ipaddress
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from core.installation import Installation
from core.real import make_directory, write_durably
from ringstack.noded.certificate_authority import NOT_AFTER, NOT_BEFORE

# macOS rejects certificates that are valid for more than 825 days.
LIFETIME = dt.timedelta(days=800)
RENEW_BEFORE = dt.timedelta(days=400)  # Renew this long before expiry.
CLOCK_SKEW = dt.timedelta(days=1)


class Authority(NamedTuple):
    """A CA's key and its self-signed certificate."""

    key: ec.EllipticCurvePrivateKey
    certificate: x509.Certificate


def cloud_authority(installation: Installation) -> Authority:
    """Return the cloud's CA for HTTPS. Its certificate has the same bytes on every node."""
    secret = hmac.digest(installation.secrets().cluster_key, b"https authority", "sha256")
    # A scalar of 248 bits is always below the order of the curve.
    key = ec.derive_private_key(int.from_bytes(secret[:31]) + 1, ec.SECP256R1())
    name = _name(f"Ringstack {installation.config().installation}")
    certificate = (
        _builder(name, key.public_key(), name, key.public_key(), is_ca=True)
        .serial_number(1)
        .not_valid_before(NOT_BEFORE)
        .not_valid_after(NOT_AFTER)
        .sign(key, SHA256(), ecdsa_deterministic=True)
    )
    return Authority(key, certificate)


def ensure_certificate(
    certificate: Path,
    key: Path,
    names: Sequence[str],
    now: dt.datetime,
    authority: Authority | None = None,
) -> None:
    """Write a certificate chain and its key, unless a usable pair for `names` already exists.

    `names` lists host names and addresses. The first becomes the certificate's common name.
    Without an `authority`, the certificate is self-signed. An existing self-signed certificate
    counts as usable, because clients trust that file.
    """
    alt_names = [_general_name(name) for name in dict.fromkeys(names)]
    if key.exists() and _is_usable(certificate, alt_names, now):
        return
    make_directory(certificate.parent)
    private, subject = ec.generate_private_key(ec.SECP256R1()), _name(names[0])
    signer = private if authority is None else authority.key
    issuer = subject if authority is None else authority.certificate.subject
    signed = (
        _builder(subject, private.public_key(), issuer, signer.public_key(), is_ca=False)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_SKEW)
        .not_valid_after(now + LIFETIME)
        .add_extension(x509.SubjectAlternativeName(alt_names), critical=False)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .sign(signer, SHA256())
    )
    chain = [signed] if authority is None else [signed, authority.certificate]
    write_durably(key, private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    write_durably(certificate, b"".join(map(to_pem, chain)), mode=0o644)


def to_pem(certificate: x509.Certificate) -> bytes:
    """Return a certificate in PEM format."""
    return certificate.public_bytes(Encoding.PEM)


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text[:64])])


def _builder(
    subject: x509.Name,
    public: ec.EllipticCurvePublicKey,
    issuer: x509.Name,
    issuer_public: ec.EllipticCurvePublicKey,
    *,
    is_ca: bool,
) -> x509.CertificateBuilder:
    usage = dict.fromkeys(_KEY_USAGES, False) | {"digital_signature": True, "key_cert_sign": is_ca}
    issuer_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_public)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public)
        .add_extension(x509.BasicConstraints(is_ca, 0 if is_ca else None), critical=True)
        .add_extension(x509.KeyUsage(**usage), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
        .add_extension(issuer_id, critical=False)
    )


_KEY_USAGES = (
    "digital_signature",
    "content_commitment",
    "key_encipherment",
    "data_encipherment",
    "key_agreement",
    "key_cert_sign",
    "crl_sign",
    "encipher_only",
    "decipher_only",
)


def _is_usable(certificate: Path, alt_names: Sequence[x509.GeneralName], now: dt.datetime) -> bool:
    try:
        existing = x509.load_pem_x509_certificate(certificate.read_bytes())
        names = existing.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (OSError, ValueError, x509.ExtensionNotFound):
        return False
    # A certificate that was issued with a wrong clock can start in the future.
    is_current = existing.not_valid_before_utc <= now < existing.not_valid_after_utc - RENEW_BEFORE
    return is_current and set(alt_names) == set(names)


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name.strip("[]")))
    except ValueError:
        return x509.DNSName(name)
