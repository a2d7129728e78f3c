"""A certificate for HTTPS that no authority has signed: clients believe it once they are given its file.

ECDSA on P-256, because browsers refuse Ed25519; no authority of its own, because clients written in Rust refuse to be served by one.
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

LASTS = dt.timedelta(days=800)  # macOS believes none that lasts longer than 825
RENEWED = dt.timedelta(days=400)  # before its end
CLOCKS_DIFFER = dt.timedelta(days=1)


def make(certificate: Path, key: Path, names: Sequence[str], now: dt.datetime) -> None:
    """Write a certificate for `names` (hosts and addresses, the most usual first) and its key, unless those that are there will do."""
    wanted = [_general_name(name) for name in dict.fromkeys(names)]
    if key.exists() and _will_do(certificate, wanted, now):
        return
    make_directory(certificate.parent)
    private = ec.generate_private_key(ec.SECP256R1())
    public = private.public_key()
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, names[0][:64])])
    usage = dict.fromkeys(_USES, False) | {"digital_signature": True}
    made = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(public)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCKS_DIFFER)
        .not_valid_after(now + LASTS)
        .add_extension(x509.SubjectAlternativeName(wanted), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.KeyUsage(**usage), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(public), critical=False)
        .sign(private, SHA256())
    )
    secret = private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    write_durably(key, secret)
    write_durably(certificate, made.public_bytes(Encoding.PEM), mode=0o644)


_USES = (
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


def _will_do(certificate: Path, wanted: Sequence[x509.GeneralName], now: dt.datetime) -> bool:
    try:
        known = x509.load_pem_x509_certificate(certificate.read_bytes())
        names = known.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (OSError, ValueError, x509.ExtensionNotFound):
        return False
    return list(names) == list(wanted) and known.not_valid_after_utc - now > RENEWED


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name.strip("[]")))
    except ValueError:
        return x509.DNSName(name)
