"""Every node has the same keys, by itself: those of tokens, of stored credentials, of encrypted volumes and objects.

They are files of the installation (`core.auth.keyring`), never on a device. The keeper rotates them, and the others take its keys when they ask it for
rings and lists (`noded.gossip`); from nobody else, since a machine that was put out may still be on the list of one that was away. What a key has
sealed must stay readable, so a node gives a key up only for a ring that has it as well: where two nodes have made keys apart, or one was put back to
an older copy, the keeper takes what it lacks, and what seals stays its own. Keys of tokens are the exception: old ones end.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Mapping

import msgspec

from core.auth import keyring
from core.auth.token import KEY_BYTES
from core.errors import Corrupt
from core.installation import Installation

log = logging.getLogger("ringstack.noded")

TOKEN = "token"  # noqa: S105 - a directory
KINDS = ("credential", "objects", TOKEN, "volume")
Secrets = Mapping[int, bytes]  # 0 is staged, the highest seals


class SharedKeys:
    """The keys of one machine as others see them."""

    def __init__(self, installation: Installation) -> None:
        self._root = installation.data / "keys"
        self._seen: list[keyring.Stamp] | None = None
        self._digest = b""
        self._unread: dict[str, str] = {}  # kinds that cannot be read now, and why

    def read(self) -> dict[str, dict[int, bytes]]:
        """Secrets by kind and number. Left out are kinds without any, and those that cannot be read."""
        found = {}
        for kind in KINDS:
            try:
                secrets = keyring.read(self._root / kind)
            except (Corrupt, OSError) as error:
                if self._unread.get(kind) != str(error):
                    log.error("keys of %s are not exchanged with other nodes: %s", kind, error)
                self._unread[kind] = str(error)
                continue
            self._unread.pop(kind, None)
            if secrets:
                found[kind] = secrets
        return found

    def digest(self) -> bytes:
        """Tells whether two nodes have the same, and nothing else."""
        seen = [keyring.stamp(self._root / kind) for kind in KINDS]
        if seen != self._seen or self._unread:  # what could not be read is tried again
            rows = [(kind, sorted(secrets.items())) for kind, secrets in self.read().items()]
            self._digest = hashlib.sha256(msgspec.msgpack.encode(rows)).digest()
            self._seen = seen
        return self._digest

    def take(self, theirs: Mapping[str, Secrets], *, is_keeper: bool) -> list[str]:
        """Keep what another node has and this one lacks: the keeper, or, if this is it, any other; the kinds that changed. Raises Corrupt, OSError."""
        changed = []
        for kind in KINDS:
            given = theirs.get(kind)
            if not given:
                continue
            if any(number < 0 or len(secret) != KEY_BYTES for number, secret in given.items()):
                raise Corrupt("BadKey", f"another node has a key of {kind} that is none")
            directory = self._root / kind
            with keyring.locked(directory):
                mine = self.read().get(kind, {})
                if kind in self._unread:
                    continue
                wanted = succeeded(mine, given, ends=kind == TOKEN, is_keeper=is_keeper)
                if wanted != mine:
                    keyring.replace(directory, wanted)
                    changed.append(kind)
        return changed


def succeeded(mine: Secrets, theirs: Secrets, *, ends: bool, is_keeper: bool) -> Secrets:
    """What a node has after it has seen the keeper's keys, or the keeper another's. Pure.

    `ends`: old keys of this kind are given up in time, so the keeper's are all that count.
    """
    held, given = set(mine.values()), set(theirs.values())
    if is_keeper:
        return mine if ends or given <= held else joined(mine, theirs)
    return theirs if ends or held <= given else mine  # the keeper takes ours first


def joined(mine: Secrets, theirs: Secrets) -> Secrets:
    """All keys of both; what seals and what comes next stay mine. No key gets a lower number than it had. Pure."""
    places: dict[bytes, int] = {}
    for secrets in (theirs, mine):
        for number, secret in secrets.items():
            places[secret] = max(places.get(secret, 0), number)
    sealing, staged = mine.get(max(mine, default=0)), mine.get(0)
    found: dict[int, bytes] = {}
    last = 0
    order = sorted(places.items(), key=lambda one: (one[0] == sealing, one[1], one[0]))
    for secret, number in order:
        if secret != staged:
            last = max(last + 1, number)
            found[last] = secret
    return found if staged is None else found | {0: staged}
