"""Rotation of the keys that all nodes share, as the commands of any node request it.

Without high availability, the primary node changes its files. With it, a controller first commits
the new keyring (`ringstack.noded.cluster_state.sealed_keys`), and other nodes forward the request.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

from core.auth import keyring, metrics_token
from core.errors import Unavailable
from core.installation import Installation
from core.real import RealEnv
from core.rpc.mtls import Trust
from ringstack.noded import controllers, wire
from ringstack.noded.backup import recovery_key
from ringstack.noded.shared_keys import Secrets, SharedKeys


def require_may_rotate(installation: Installation) -> None:
    """Raise Refused if high availability is off and this is not the primary node."""
    if installation.config().cluster_listen is not None:
        membership = Trust(installation.identity).membership()
        if not membership.controllers:
            controllers.require_signer(installation, membership)


def rotate(installation: Installation, kind: str, keep_count: int = keyring.KEYS_MAX) -> int:
    """Rotate a keyring, and return the number of the key that is now active. The call blocks.

    Args:
        installation: The data directory of this node.
        kind: One of `ringstack.noded.shared_keys.KINDS`.
        keep_count: The number of keys to retain, including the staged key.

    Raises:
        Refused: High availability is off, and this is not the primary node.
        Unavailable: The database or the controllers are unreachable.
    """
    env = RealEnv()

    def rotated(secrets: Secrets) -> Secrets:
        if kind == metrics_token.KIND:
            return metrics_token.rotated(secrets, env)
        return keyring.rotated(secrets, env, keep_count)

    require_may_rotate(installation)
    if installation.config().cluster_listen is not None:
        membership = Trust(installation.identity).membership()
        if membership.controllers and controllers.can_sign(installation, membership):
            from ringstack.noded.cluster_state import sealed_keys  # Imports the database library.

            return max(sealed_keys.synchronize(installation, {kind: rotated})[kind])
        if membership.controllers:
            return _forward(installation, wire.RotateRequest(kind, keep_count))
    return max(keyring.update(installation.data / "keys" / kind, rotated))


def rotate_recovery_key(installation: Installation, *, is_shared: bool) -> Path:
    """Replace the recovery key, and return the file that retains the previous key.

    Controllers share one key (`is_shared`). Its rotation raises Unavailable without the database.
    """
    if not is_shared:
        return recovery_key.rotate_key(installation, RealEnv().wall_us(), is_local=True)
    from ringstack.noded.cluster_state import sealed_keys

    sealed_keys.synchronize(installation)
    retired_path = recovery_key.rotate_key(installation, RealEnv().wall_us())
    try:
        sealed_keys.synchronize(installation)
    except Unavailable as error:
        raise Unavailable(
            error.code,
            "the recovery key was replaced on this node, and reaches the other controllers when "
            "the database is available: run `ringstack backup key` then, and save the new key",
        ) from error
    return retired_path


def _forward(installation: Installation, request: wire.RotateRequest) -> int:
    call = controllers.call_controller(
        RealEnv(), installation, wire.ROTATE_KEYS, wire.encode(request)
    )
    keyrings = wire.decode(asyncio.run(call), dict[str, dict[int, bytes]])
    SharedKeys(installation).adopt_newest(keyrings, prefer_remote=True)
    return max(keyrings[request.kind])
