"""Self-signed HTTPS certificates, which clients trust once they have the file.

The key is ECDSA P-256, because browsers reject Ed25519. The certificate is not a CA certificate,
because Rust clients reject those as server certificates.
"""

from __future__ import annotations

import datetime as dt
import ipaddress
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from core.real import make_directory, write_durably

# macOS rejects certificates that are valid for more than 825 days.
LIFETIME = dt.timedelta(days=800)
RENEW_BEFORE = dt.timedelta(days=400)  # Renew this long before expiry.
CLOCK_SKEW = dt.timedelta(days=1)


def ensure_certificate(
    certificate: Path, key: Path, names: Sequence[str], now: dt.datetime
) -> None:
    """Write a self-signed certificate and key, unless a usable pair for `names` already exists.

    `names` lists host names and addresses. The first becomes the certificate's common name.
    """
    alt_names = [_general_name(name) for name in dict.fromkeys(names)]
    if key.exists() and _is_usable(certificate, alt_names, now):
        return
    make_directory(certificate.parent)
    private = ec.generate_private_key(ec.SECP256R1())
    public = private.public_key()
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, names[0][:64])])
    usage = dict.fromkeys(_KEY_USAGES, False) | {"digital_signature": True}
    signed = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(public)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_SKEW)
        .not_valid_after(now + LIFETIME)
        .add_extension(x509.SubjectAlternativeName(alt_names), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.KeyUsage(**usage), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(public), critical=False)
        .sign(private, SHA256())
    )
    secret = private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    write_durably(key, secret)
    write_durably(certificate, signed.public_bytes(Encoding.PEM), mode=0o644)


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
    return list(names) == list(alt_names) and existing.not_valid_after_utc - now > RENEW_BEFORE


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name.strip("[]")))
    except ValueError:
        return x509.DNSName(name)
