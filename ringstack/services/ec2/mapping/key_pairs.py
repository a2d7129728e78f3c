"""Key pairs, which are the caller's Nova key pairs.

Reference for the fingerprints: Amazon EC2 User Guide, "Verify the fingerprint of your key pair".
"""

from __future__ import annotations

import base64
import hashlib
from typing import NamedTuple
from urllib.parse import quote
from uuid import NAMESPACE_URL, uuid5

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_der_public_key,
    load_ssh_public_key,
)

from core.errors import NotFound, Refused
from core.json_types import JsonObject
from ringstack.services.ec2.mapping.cloud import COMPUTE, Cloud

PATH = f"{COMPUTE}/os-keypairs"
VERSION = "compute 2.92"  # Allows `@` and `.` in names.
RSA_BITS = 2048


class GeneratedKey(NamedTuple):
    """A new key. Only an RSA key has a `fingerprint`, which is a digest of the private key."""

    public: str
    private: str
    fingerprint: str | None


def generate(key_type: str) -> GeneratedKey:
    """Generate an `rsa` or `ed25519` key, in the format that EC2 returns."""
    is_rsa = key_type == "rsa"
    key = (
        rsa.generate_private_key(65537, RSA_BITS)
        if is_rsa
        else ed25519.Ed25519PrivateKey.generate()
    )
    private_format = PrivateFormat.TraditionalOpenSSL if is_rsa else PrivateFormat.OpenSSH
    der = key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    return GeneratedKey(
        key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode(),
        key.private_bytes(Encoding.PEM, private_format, NoEncryption()).decode(),
        hashlib.sha1(der, usedforsecurity=False).digest().hex(":") if is_rsa else None,
    )


def openssh_form(material: bytes) -> str:
    """Return a public key in OpenSSH's format, given that format, RFC 4716's, PEM or Base64 DER.

    Raises:
        Refused: The key is invalid.
    """
    try:
        lines = material.decode().strip().splitlines()
        if len(lines) == 1 and " " in lines[0]:
            load_ssh_public_key(lines[0].encode())
            return lines[0]
        encoded = "".join(line for line in lines if not line.startswith("--") and ":" not in line)
        blob = base64.b64decode(encoded, validate=True)
        if blob.startswith(b"\0\0\0"):  # The SSH wire format starts with the algorithm's name.
            line = f"{blob[4 : 4 + blob[3]].decode()} {encoded}"
            load_ssh_public_key(line.encode())
            return line
        key = load_der_public_key(blob)
        return key.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
    except (ValueError, IndexError, UnsupportedAlgorithm):
        raise Refused(
            "InvalidKey.Format", "Key is not in valid OpenSSH public key format"
        ) from None


def fingerprint_of(public_key: str) -> str:
    """Return the fingerprint that EC2 shows for an imported key."""
    algorithm, encoded = public_key.split()[:2]
    if algorithm != "ssh-rsa":
        return base64.b64encode(hashlib.sha256(base64.b64decode(encoded)).digest()).decode()
    key = load_ssh_public_key(f"{algorithm} {encoded}".encode())
    der = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return hashlib.md5(der, usedforsecurity=False).digest().hex(":")


def uuid_of(cloud: Cloud, key_pair: JsonObject) -> str:
    """Return a stable UUID for a key pair, which has none in Nova's API."""
    name = f"{cloud.user_id} {key_pair['fingerprint']} {key_pair['name']}"
    return str(uuid5(NAMESPACE_URL, name))


def path_of(name: str) -> str:
    """Return the path of a key pair in the Compute API."""
    return f"{PATH}/{quote(name, safe='')}"


def not_found(name: str) -> NotFound:
    """Return EC2's error for a key pair that does not exist."""
    return NotFound("InvalidKeyPair.NotFound", f"The key pair '{name[:80]}' does not exist")


async def list_key_pairs(cloud: Cloud) -> list[JsonObject]:
    """Return the caller's SSH key pairs, with the result of `uuid_of` as `id`."""
    entries = await cloud.get(PATH, "keypairs", version="compute 2.2")  # It has no pages.
    key_pairs = [entry["keypair"] for entry in entries if entry["keypair"]["type"] == "ssh"]
    return [key_pair | {"id": uuid_of(cloud, key_pair)} for key_pair in key_pairs]
