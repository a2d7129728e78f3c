"""The bearer token of the `/metrics` endpoint, which grants nothing else.

The token is a one-way function of a key that all nodes share, so every node verifies it locally.
That key is the cluster key until the first rotation, and then the key in `DATA/keys/metrics`, which
`ringstack.noded.shared_keys` distributes.
"""

from __future__ import annotations

import hmac
from collections.abc import Mapping

from core.auth import keyring
from core.auth.token import KEY_BYTES
from core.env import Env
from core.installation import Installation

KIND = "metrics"  # The name of the keyring's directory.
PURPOSE = b"ringstack metrics bearer token"


def current_token(installation: Installation) -> str:
    """Return the token, as 64 hexadecimal digits.

    Raises:
        Corrupt: A key file is damaged or readable by other users.
        NotFound: The directory holds no cloud.
    """
    keys = keyring.read(installation.data / "keys" / KIND)
    key = keys[max(keys)] if keys else installation.secrets().cluster_key
    return hmac.digest(key, PURPOSE, "sha256").hex()


def rotated(secrets: Mapping[int, bytes], env: Env) -> dict[int, bytes]:
    """Return the keyring of the next token. It lacks the previous key, whose token is rejected."""
    return {max(secrets, default=0) + 1: env.random_bytes(KEY_BYTES)}


def is_authorized(installation: Installation, authorization: bytes) -> bool:
    """Return True if an Authorization header carries the token; the comparison is constant-time."""
    scheme, _, offered = authorization.partition(b" ")
    is_equal = hmac.compare_digest(offered.strip(), current_token(installation).encode())
    return is_equal and scheme.lower() == b"bearer"
