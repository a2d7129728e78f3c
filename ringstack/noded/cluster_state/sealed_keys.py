"""The shared keyrings and the recovery key as rows, encrypted so that only controllers read them.

A rotation is committed before any node uses it. The database then holds the new key for every
controller, and concurrent rotations form one sequence. Other nodes fetch the keys from the
controllers (`ringstack.noded.shared_keys`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import msgspec

from core.installation import Installation
from core.sql.database import Connection
from ringstack.noded import certificate_authority
from ringstack.noded.backup import recovery_key
from ringstack.noded.cluster_state import documents, state_rows
from ringstack.noded.cluster_state.transactions import open_session
from ringstack.noded.shared_keys import EXPIRING, KINDS, Secrets, SharedKeys, newest_keyring

PREFIX = "keys/"
RECOVERY = f"{PREFIX}recovery"

Rotation = Callable[[Secrets], Secrets]


class _RecoveryKey(msgspec.Struct, frozen=True):
    key: str
    generation: int
    was_shown: bool


def synchronize(
    installation: Installation, rotations: Mapping[str, Rotation] | None = None
) -> dict[str, Secrets]:
    """Merge a controller's keys with the rows, commit the result, and then install it.

    Args:
        installation: The data directory of a controller.
        rotations: Functions to apply to the merged keyrings, by kind.

    Returns:
        The committed keyrings, by kind.

    Raises:
        Refused: This node lacks the CA key.
        Unavailable: The database failed.
        Corrupt: A row fails verification.
        OSError: A file cannot be written.
    """
    shared_keys = SharedKeys(installation)
    local, local_recovery = shared_keys.read(), _read_recovery_key(installation)

    async def merge(db: Connection, _: int) -> tuple[dict[str, Secrets], _RecoveryKey]:
        await state_rows.confirm(db)
        keyrings = {}
        for kind in KINDS:
            version, body = await _read(installation, db, PREFIX + kind)
            stored = {} if body is None else msgspec.msgpack.decode(body, type=dict[int, bytes])
            merged = newest_keyring(stored, local.get(kind, {}), expiring=kind in EXPIRING)
            keyrings[kind] = merged
            if rotations and kind in rotations:  # No request may delete a key that protects data.
                keyrings[kind] = newest_keyring(
                    rotations[kind](merged), merged, expiring=kind in EXPIRING
                )
            if keyrings[kind] != stored:
                await _write(installation, db, PREFIX + kind, keyrings[kind], version)
        return keyrings, await _merge_recovery_key(installation, db, local_recovery)

    with open_session(installation) as session:
        keyrings, recovery = session.write(merge)
    shared_keys.adopt_newest(keyrings, prefer_remote=True)
    if recovery != local_recovery:
        recovery_key.adopt_key(
            installation,
            recovery.key,
            recovery.generation,
            replaces=local_recovery.key,
            is_shown=recovery.was_shown,
        )
    return keyrings


def _read_recovery_key(installation: Installation) -> _RecoveryKey:
    key, generation = recovery_key.ensure_key_with_generation(installation)
    return _RecoveryKey(key, generation, recovery_key.was_shown(installation))


async def _merge_recovery_key(
    installation: Installation, db: Connection, local: _RecoveryKey
) -> _RecoveryKey:
    """Return the stored key, unless this node has rotated it or shown it to the operator."""
    version, body = await _read(installation, db, RECOVERY)
    generation = 1
    if body is not None:
        stored = msgspec.msgpack.decode(body, type=_RecoveryKey)
        is_newly_shown = local.key == stored.key and local.was_shown > stored.was_shown
        if local.generation <= stored.generation and not is_newly_shown:
            return stored
        generation = stored.generation
    newest = msgspec.structs.replace(local, generation=max(local.generation, generation))
    await _write(installation, db, RECOVERY, newest, version)
    return newest


async def _read(installation: Installation, db: Connection, name: str) -> documents.Document:
    version, sealed = await documents.read(db, name)
    body = sealed and certificate_authority.unseal(installation.identity, name, sealed)
    return documents.Document(version, body)


async def _write(
    installation: Installation, db: Connection, name: str, value: object, version: int
) -> None:
    sealed = certificate_authority.seal(installation.identity, name, msgspec.msgpack.encode(value))
    await documents.write(db, name, sealed, expected_version=version)
