"""Self-signed server certificates for tests of the key manager and of HTTPS listeners."""

from __future__ import annotations

import datetime as dt
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.hazmat.primitives.serialization.pkcs12 import serialize_key_and_certificates


class ServerCertificate(NamedTuple):
    """A certificate and its key as PEM, and both as a PKCS#12 bundle without a password."""

    chain: str
    key: str
    bundle: bytes


def self_signed(name: str, curve: type[ec.EllipticCurve] = ec.SECP256R1) -> ServerCertificate:
    """Return a new certificate for a host name."""
    key = ec.generate_private_key(curve())
    subject = x509.Name.from_rfc4514_string(f"CN={name}")
    start, end = (dt.datetime(year, 1, 1, tzinfo=dt.UTC) for year in (2020, 2099))
    builder = x509.CertificateBuilder(subject, subject, key.public_key(), 1, start, end)
    certificate = builder.sign(key, hashes.SHA256())
    return ServerCertificate(
        certificate.public_bytes(Encoding.PEM).decode(),
        key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(),
        serialize_key_and_certificates(None, key, certificate, None, NoEncryption()),
    )
