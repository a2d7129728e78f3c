"""The key with which a node signs statements about itself.

A cluster node uses its certificate's key, and a standalone node generates its own.
"""

from __future__ import annotations

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)

from core.errors import Corrupt
from core.installation import Installation
from core.real import make_directory, write_durably
from core.rpc.mtls import KEY


def node_key(installation: Installation) -> Ed25519PrivateKey:
    """Return this node's signing key, generating one if needed.

    The key is stable across restarts, even after a standalone node becomes part of a cluster.

    Raises:
        Corrupt: The key file is not a valid Ed25519 key.
    """
    standalone_path = installation.keys.parent / "signing.key"
    path = next(
        (
            candidate
            for candidate in (standalone_path, installation.identity / KEY)
            if candidate.exists()
        ),
        None,
    )
    if path is None:
        path = standalone_path
        pem = Ed25519PrivateKey.generate().private_bytes(
            Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()
        )
        make_directory(path.parent)
        write_durably(path, pem)
    try:
        key = load_pem_private_key(path.read_bytes(), None)
    except ValueError as error:
        raise Corrupt("BadKey", f"{path}: {error}") from None
    if not isinstance(key, Ed25519PrivateKey):
        raise Corrupt("BadKey", f"{path} is not an Ed25519 key")
    return key
