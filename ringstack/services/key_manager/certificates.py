"""Validation of a TLS server certificate and its private key. Pure."""

from __future__ import annotations

import base64
import re
from dataclasses import dataclass, field

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import PublicKeyAlgorithmOID as Algorithm

from core.errors import Refused

PEM = serialization.Encoding.PEM
CURVES = ("secp256r1", "secp384r1", "secp521r1")
ALGORITHMS = (Algorithm.RSAES_PKCS1_v1_5, Algorithm.EC_PUBLIC_KEY, Algorithm.ED25519)
KEY_BLOCK = re.compile(
    rb"-----BEGIN (RSA |EC |)PRIVATE KEY-----([A-Za-z0-9+/=\s]+)-----END \1PRIVATE KEY-----"
)
# The start of a PKCS#8 key (RFC 5958), up to the object identifier of one of `ALGORITHMS`.
PKCS8_HEADER = re.compile(
    rb"\x30(?:[\x00-\x7f]|\x81.|\x82..)\x02\x01[\x00\x01]\x30[\x00-\x7f]\x06"
    rb"(?:\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01|\x07\x2a\x86\x48\xce\x3d\x02\x01|\x03\x2b\x65\x70)",
    re.DOTALL,
)
UNSUPPORTED_KEY = "keys must be RSA with 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519"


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
        if (block := KEY_BLOCK.search(key_pem)) is None:
            raise ValueError("no private key")
        # Loading a DSA or Diffie-Hellman key can take minutes, so the algorithms are checked first.
        is_known = block[1] or PKCS8_HEADER.match(base64.b64decode(block[2]))
        if not is_known or any(c.public_key_algorithm_oid not in ALGORITHMS for c in chain):
            raise unusable(UNSUPPORTED_KEY)
        # Testing the primes of a large key takes seconds. This process never signs with the key.
        key = serialization.load_pem_private_key(
            block[0], None, unsafe_skip_rsa_key_validation=True
        )
        public_keys = [certificate.public_key() for certificate in chain]
        hashes = [c.signature_hash_algorithm for c in chain if c.issuer != c.subject]
    except (ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion):
        raise unusable("it needs PEM certificates and a private key without a passphrase") from None
    if key.public_key() != public_keys[0] or not _is_consistent(key):
        raise unusable("the private key does not match the first certificate")
    if not all(map(_is_supported, public_keys)):
        raise unusable(UNSUPPORTED_KEY)
    if any(algorithm and algorithm.digest_size < 28 for algorithm in hashes):
        raise unusable("it is signed with MD5 or SHA-1")
    plain = key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return TlsCertificate(b"".join(c.public_bytes(PEM) for c in chain).decode(), plain.decode())


def _is_consistent(key: object) -> bool:
    """Return False if the private numbers of an RSA key do not fit its modulus."""
    if not isinstance(key, rsa.RSAPrivateKey):
        return True
    numbers = key.private_numbers()
    largest = max(numbers.d, numbers.dmp1, numbers.dmq1, numbers.iqmp)
    return largest < numbers.public_numbers.n == numbers.p * numbers.q


def _is_supported(key: object) -> bool:
    if isinstance(key, rsa.RSAPublicKey):
        return 2048 <= key.key_size <= 8192
    if isinstance(key, ec.EllipticCurvePublicKey):
        return key.curve.name in CURVES
    return isinstance(key, ed25519.Ed25519PublicKey)
