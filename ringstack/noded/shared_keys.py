"""Automatic replication of keys for tokens, credentials, volumes and objects.

The keys are files of the installation (`core.auth.keyring`) and are never stored on a device. The
primary node rotates them, and other nodes fetch them through `ringstack.noded.gossip`. Nodes accept
keys only from the primary, because a node that was offline may still list a removed machine.

Encrypted data must stay readable, so a node replaces its keyring only with one that contains all
its keys. If nodes created keys independently, or one was restored from an older copy, the primary
adds the keys that it lacks and keeps its own active key. Token keys and the metrics key are the
exception, because old ones expire.

With high availability, any controller rotates, and the database orders the rotations
(`ringstack.noded.cluster_state.sealed_keys`). The keyring with the highest key number is then the
newest. Nodes accept it from any controller, and a former primary node cannot overwrite it.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Callable, Mapping

import msgspec

from core.auth import keyring, metrics_token
from core.auth.token import KEY_BYTES
from core.errors import Corrupt
from core.installation import Installation

log = logging.getLogger("ringstack.noded")

TOKEN = "token"  # noqa: S105 - a directory
KINDS = ("credential", metrics_token.KIND, "objects", TOKEN, "volume")
EXPIRING = (metrics_token.KIND, TOKEN)  # Kinds whose old keys protect no stored data.
# Key 0 is staged, and the highest number is the active encryption key.
Secrets = Mapping[int, bytes]


class SharedKeys:
    """The keyrings of one machine, as exchanged with other nodes."""

    def __init__(self, installation: Installation) -> None:
        self._root = installation.data / "keys"
        self._stamps: list[keyring.Stamp] | None = None
        self._digest = b""
        # Error messages for the kinds that currently cannot be read.
        self._read_errors: dict[str, str] = {}

    def read(self) -> dict[str, dict[int, bytes]]:
        """Return the secrets by kind and number, omitting empty and unreadable kinds."""
        by_kind = {}
        for kind in KINDS:
            try:
                secrets = keyring.read(self._root / kind)
            except (Corrupt, OSError) as error:
                if self._read_errors.get(kind) != str(error):
                    log.error("%s keys are not exchanged with other nodes: %s", kind, error)
                self._read_errors[kind] = str(error)
                continue
            self._read_errors.pop(kind, None)
            if secrets:
                by_kind[kind] = secrets
        return by_kind

    def digest(self) -> bytes:
        """Return a digest that reveals only whether two nodes have the same keys."""
        stamps = [keyring.stamp(self._root / kind) for kind in KINDS]
        if stamps != self._stamps or self._read_errors:  # Retry kinds that could not be read.
            rows = [(kind, sorted(secrets.items())) for kind, secrets in self.read().items()]
            self._digest = hashlib.sha256(msgspec.msgpack.encode(rows)).digest()
            self._stamps = stamps
        return self._digest

    def lacks_any(self, remote: Mapping[str, Secrets]) -> bool:
        """Return True if another node has a key for stored data that this node lacks."""
        local = self.read()
        return any(
            set(remote.get(kind, {}).values()) - set(local.get(kind, {}).values())
            for kind in KINDS
            if kind not in EXPIRING
        )

    def merge(self, remote: Mapping[str, Secrets], *, is_primary: bool) -> list[str]:
        """Merge another node's keys and return the kinds that changed.

        The other node is the primary, or any node if this one is the primary.

        Raises:
            Corrupt: A received key is invalid.
            OSError: A keyring cannot be written.
        """
        return self._update(
            remote,
            lambda kind, local_keys: keyring_after_exchange(
                local_keys, remote[kind], expiring=kind in EXPIRING, is_primary=is_primary
            ),
        )

    def adopt_newest(self, remote: Mapping[str, Secrets], *, prefer_remote: bool) -> list[str]:
        """Apply `newest_keyring` to a controller's keys. The result and errors are as for `merge`.

        `prefer_remote` decides between two keyrings with the same highest number.
        """

        def newest(kind: str, local_keys: Secrets) -> Secrets:
            pair = (remote[kind], local_keys) if prefer_remote else (local_keys, remote[kind])
            return newest_keyring(*pair, expiring=kind in EXPIRING)

        return self._update(remote, newest)

    def _update(
        self, remote: Mapping[str, Secrets], rule: Callable[[str, Secrets], Secrets]
    ) -> list[str]:
        changed = []
        for kind in KINDS:
            remote_keys = remote.get(kind)
            if not remote_keys:
                continue
            if any(
                number < 0 or len(secret) != KEY_BYTES for number, secret in remote_keys.items()
            ):
                raise Corrupt("BadKey", f"another node sent an invalid {kind} key")
            directory = self._root / kind
            with keyring.locked(directory):
                local_keys = self.read().get(kind, {})
                if kind in self._read_errors:
                    continue
                merged = rule(kind, local_keys)
                if merged != local_keys:
                    keyring.replace(directory, merged)
                    changed.append(kind)
        return changed


def keyring_after_exchange(
    local: Secrets, remote: Secrets, *, expiring: bool, is_primary: bool
) -> Secrets:
    """Return the keyring that the local node should hold after it fetches `remote`.

    The primary node (`is_primary`) adds the remote keys that it lacks. Any other node adopts the
    primary node's keyring, but only once that keyring contains all local keys.

    With `expiring`, old keys need not be preserved, so the primary node's keyring always wins.
    """
    local_secrets, remote_secrets = set(local.values()), set(remote.values())
    if is_primary:
        return (
            local if expiring or remote_secrets <= local_secrets else merge_keyrings(local, remote)
        )
    # Keep the local keys until the primary has merged them.
    return remote if expiring or local_secrets <= remote_secrets else local


def newest_keyring(preferred: Secrets, other: Secrets, *, expiring: bool) -> Secrets:
    """Return the keyring with the highest key number, or `preferred` if the numbers are equal.

    Unless the kind is `expiring`, the result also has every key of the other keyring.
    """
    lead = max(other, default=-1) - max(preferred, default=-1)
    newer, older = (other, preferred) if lead > 0 else (preferred, other)
    if expiring or set(older.values()) <= set(newer.values()):
        return newer
    if not lead and set(newer.values()) <= set(older.values()):  # An interrupted `replace`.
        return older
    return merge_keyrings(newer, older)


def merge_keyrings(local: Secrets, remote: Secrets) -> Secrets:
    """Return a keyring with the keys of both keyrings, renumbered where necessary.

    The local active key keeps the highest number, and the local staged key keeps number 0. Every
    other key keeps its number or gets a higher one.
    """
    numbers: dict[bytes, int] = {}
    for secrets in (remote, local):
        for number, secret in secrets.items():
            numbers[secret] = max(numbers.get(secret, 0), number)
    active, staged = local.get(max(local, default=0)), local.get(0)
    merged: dict[int, bytes] = {}
    last = 0
    order = sorted(numbers.items(), key=lambda item: (item[0] == active, item[1], item[0]))
    for secret, number in order:
        if secret != staged:
            last = max(last + 1, number)
            merged[last] = secret
    return merged if staged is None else merged | {0: staged}
