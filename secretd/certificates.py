"""Validation of a TLS server certificate and its private key. Pure."""

from __future__ import annotations

from dataclasses import dataclass, field

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from core.errors import Refused

PEM = serialization.Encoding.PEM
CURVES = ("secp256r1", "secp384r1", "secp521r1")


@dataclass(frozen=True)
class TlsCertificate:
    """A server certificate followed by its intermediates, and its unencrypted PKCS#8 key."""

    chain_pem: str
    key_pem: str = field(repr=False)

    @property
    def pem(self) -> str:
        """The chain and the key in one text, as in HAProxy's `crt` file."""
        return self.chain_pem + self.key_pem


def unusable(reason: str) -> Refused:
    """Return the error for a certificate that a TLS server cannot use."""
    return Refused("UnusableCertificate", f"The certificate cannot be used: {reason}.")


def parse_certificate(chain_pem: bytes, key_pem: bytes) -> TlsCertificate:
    """Validate a PEM chain and key, and return them without any other text.

    The strength requirements are those of OpenSSL's security level 2, which is Debian's default.

    Raises:
        Refused: The input is unreadable or too weak, or the key belongs to another certificate.
    """
    try:
        chain = x509.load_pem_x509_certificates(chain_pem)
        # Testing the primes of a large key takes seconds. This process never signs with the key.
        key = serialization.load_pem_private_key(key_pem, None, unsafe_skip_rsa_key_validation=True)
        public_keys = [certificate.public_key() for certificate in chain]
        hashes = [c.signature_hash_algorithm for c in chain if c.issuer != c.subject]
    except (ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion):
        raise unusable("it needs PEM certificates and a private key without a passphrase") from None
    if key.public_key() != public_keys[0]:
        raise unusable("the private key does not match the first certificate")
    if not all(map(_is_supported, public_keys)):
        raise unusable("keys must be RSA with 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519")
    if any(algorithm and algorithm.digest_size < 28 for algorithm in hashes):
        raise unusable("it is signed with MD5 or SHA-1")
    plain = key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return TlsCertificate(b"".join(c.public_bytes(PEM) for c in chain).decode(), plain.decode())


def _is_supported(key: object) -> bool:
    if isinstance(key, rsa.RSAPublicKey):
        return 2048 <= key.key_size <= 8192
    if isinstance(key, ec.EllipticCurvePublicKey):
        return key.curve.name in CURVES
    return isinstance(key, ed25519.Ed25519PublicKey)
