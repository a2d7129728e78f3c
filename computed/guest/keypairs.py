"""Generation and fingerprinting of users' SSH keys and X.509 certificates.

Certificates (`x509`) are used to log in through Windows Remote Management. As in Nova, the subject
is the user's name. That name plus `@localhost` is also added as a user principal name in the
subject alternative names.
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

from computed.errors import invalid

RSA_BITS = 2048
CERTIFICATE_LIFETIME = timedelta(days=3650)
# Microsoft's user principal name (UPN).
PRINCIPAL_NAME = x509.ObjectIdentifier("1.3.6.1.4.1.311.20.2.3")
UTF8_STRING = 0x0C


class KeyPair(NamedTuple):
    """A generated key pair, encoded as text."""

    public: str
    private: str


def fingerprint_of(public: str) -> str:
    """Return the MD5 fingerprint of an SSH public key as colon-separated hex.

    Raises:
        Refused: The key is invalid.
    """
    try:
        blob = base64.b64decode(public.split()[1], validate=True)
        serialization.load_ssh_public_key(" ".join(public.split()[:2]).encode())
    except (IndexError, binascii.Error, ValueError, UnsupportedAlgorithm):
        raise invalid("Keypair data is invalid: failed to generate fingerprint") from None
    digest = hashlib.md5(blob, usedforsecurity=False).hexdigest()
    return ":".join(digest[offset : offset + 2] for offset in range(0, len(digest), 2))


def fingerprint_of_certificate(public: str) -> str:
    """Return the SHA-1 fingerprint of a PEM certificate as colon-separated hex.

    Raises:
        Refused: The certificate is invalid.
    """
    try:
        certificate = x509.load_pem_x509_certificate(public.encode())
    except ValueError:
        raise invalid("Keypair data is invalid: failed to generate X509 fingerprint") from None
    return certificate.fingerprint(hashes.SHA1()).hex(":")  # noqa: S303 (the API's)


def generate_certificate(user_id: str, now: datetime) -> KeyPair:
    """Generate a self-signed certificate and its private key.

    The key is returned as Base64-encoded PKCS #12 without a password.
    """
    key = rsa.generate_private_key(public_exponent=65537, key_size=RSA_BITS)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, user_id)])
    principal = f"{user_id}@localhost".encode()
    length = len(principal)  # In DER, a length above 127 is preceded by its size in bytes.
    der_header = bytes(
        [UTF8_STRING, length] if length < 128 else [UTF8_STRING, 0x82, *divmod(length, 256)]
    )
    other = x509.OtherName(PRINCIPAL_NAME, der_header + principal)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now)
        .not_valid_after(now + CERTIFICATE_LIFETIME)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False)
        .add_extension(x509.SubjectAlternativeName([other]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pkcs12_data = pkcs12.serialize_key_and_certificates(
        None, key, certificate, None, serialization.NoEncryption()
    )
    public = certificate.public_bytes(serialization.Encoding.PEM).decode()
    return KeyPair(public, base64.b64encode(pkcs12_data).decode())


def generate(comment: str = "Generated-by-Nova") -> KeyPair:
    """Generate an RSA key pair, which takes a few tenths of a second.

    The private key is not stored.
    """
    key = rsa.generate_private_key(public_exponent=65537, key_size=RSA_BITS)
    public = key.public_key().public_bytes(
        serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH
    )
    private = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )
    return KeyPair(f"{public.decode()} {comment}\n", private.decode())
