"""The key with which a node signs what it says of itself: that of its certificate in a cluster, one of its own where it is alone."""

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
    """The same at every start, also when a node that was alone gets others. Raises Corrupt."""
    own = installation.keys.parent / "signing.key"
    path = next((one for one in (own, installation.identity / KEY) if one.exists()), None)
    if path is None:
        path = own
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
