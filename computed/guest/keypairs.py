"""Keys of users: a given one read and its fingerprint, or a new pair made.

SSH keys, and certificates (`x509`) with which Windows' remote management lets a user in: as Nova makes them, the name of
the user is the subject and, with `@localhost`, a user principal name among the alternative ones.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
from datetime import datetime, timedelta
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import pkcs12
from cryptography.x509.oid import ExtendedKeyUsageOID

from core.api.fault import bad_request

RSA_BITS = 2048
YEARS_10 = timedelta(days=3650)
PRINCIPAL_NAME = x509.ObjectIdentifier("1.3.6.1.4.1.311.20.2.3")  # Microsoft's UPN
UTF8_STRING = 0x0C


class Pair(NamedTuple):
    """A new pair, as text."""

    public: str
    private: str


def fingerprint_of(public: str) -> str:
    """MD5 of an SSH public key, in pairs of digits. Raises Fault 400 for what is none."""
    try:
        blob = base64.b64decode(public.split()[1], validate=True)
        serialization.load_ssh_public_key(" ".join(public.split()[:2]).encode())
    except (IndexError, binascii.Error, ValueError, UnsupportedAlgorithm):
        raise bad_request("Keypair data is invalid: failed to generate fingerprint") from None
    digest = hashlib.md5(blob, usedforsecurity=False).hexdigest()
    return ":".join(digest[at : at + 2] for at in range(0, len(digest), 2))


def fingerprint_of_certificate(public: str) -> str:
    """SHA-1 of a certificate in PEM, in pairs of digits. Raises Fault 400 for what is none."""
    try:
        found = x509.load_pem_x509_certificate(public.encode())
    except ValueError:
        raise bad_request("Keypair data is invalid: failed to generate X509 fingerprint") from None
    return found.fingerprint(hashes.SHA1()).hex(":")  # noqa: S303 (the API's)


def generate_certificate(user_id: str, now: datetime) -> Pair:
    """A certificate that its own key has signed, and that key as PKCS #12 without a password, in base64."""
    key = rsa.generate_private_key(public_exponent=65537, key_size=RSA_BITS)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, user_id)])
    principal = f"{user_id}@localhost".encode()
    length = len(principal)  # in DER, a length above 127 says first how many bytes tell it
    head = bytes(
        [UTF8_STRING, length] if length < 128 else [UTF8_STRING, 0x82, *divmod(length, 256)]
    )
    other = x509.OtherName(PRINCIPAL_NAME, head + principal)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now)
        .not_valid_after(now + YEARS_10)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False)
        .add_extension(x509.SubjectAlternativeName([other]), critical=False)
        .sign(key, hashes.SHA256())
    )
    store = pkcs12.serialize_key_and_certificates(
        None, key, certificate, None, serialization.NoEncryption()
    )
    public = certificate.public_bytes(serialization.Encoding.PEM).decode()
    return Pair(public, base64.b64encode(store).decode())


def generate(comment: str = "Generated-by-Nova") -> Pair:
    """A new RSA pair; the private part is remembered by nobody here. Takes tenths of a second."""
    key = rsa.generate_private_key(public_exponent=65537, key_size=RSA_BITS)
    public = key.public_key().public_bytes(
        serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH
    )
    private = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )
    return Pair(f"{public.decode()} {comment}\n", private.decode())
