"""Cache of access keys, each of which is valid until a revocation affects it.

An entry records the newest revocation event that was known before its lookup began. Events are
numbered in commit order, so the lookup saw all changes up to that event. Times cannot decide this,
because a lookup may read the old rows after the revoking transaction has read the clock.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass

from core.auth.identity import Identity
from core.auth.identity_wire import KeyReply
from core.auth.revocation import ACCOUNT, ALL_ACCOUNTS, RevocationList, marks_of
from core.errors import Unavailable

KEYS_MAX = 10_000
# After this, a cached key is refreshed if the identity service is reachable.
KEY_FRESH_US = 300_000_000
ABSENT_FRESH_US = 1_000_000

# Takes an access key and its session token, which is "" for a long-term key. Returns None if the
# key is not valid.
KeyLookup = Callable[[str, str], Awaitable[KeyReply | None]]


@dataclass(slots=True)
class _Entry:
    key: KeyReply | None
    fetched_us: int
    last_event: int
    checked_count: int = -1  # The number of applied events at the last check that passed.


class KeyCache:
    """A cache of the results of `lookup` for which `is_cacheable` returns True."""

    def __init__(
        self,
        now_us: Callable[[], int],
        revoked: RevocationList,
        lookup: KeyLookup,
        is_cacheable: Callable[[KeyReply | None], bool] = lambda _: True,
    ) -> None:
        self._now_us = now_us
        self._revoked = revoked
        self._lookup = lookup
        self._is_cacheable = is_cacheable
        self._entries: dict[tuple[str, bytes], _Entry] = {}

    async def get(self, access: str, token: str, *, allow_stale: bool = False) -> KeyReply | None:
        """Return an access key, or None if it is not valid.

        With `allow_stale`, an outdated key that is not revoked is returned if the lookup fails.

        Raises:
            Unavailable: The lookup failed.
        """
        name = access, hashlib.sha256(token.encode()).digest() if token else b""
        entry = self._entries.get(name)
        if entry is not None and self._is_fresh(entry):
            return entry.key
        last_event = self._revoked.last
        try:
            key = await self._lookup(access, token)
        except Unavailable:
            if not allow_stale or entry is None or entry.key is None:
                raise
            if self._revoked.has_event_after(entry.last_event, _revoking_marks(entry.key)):
                raise
            return entry.key
        if len(self._entries) >= KEYS_MAX:
            self._entries.clear()
        if self._is_cacheable(key):
            self._entries[name] = _Entry(key, self._now_us(), last_event)
        return key

    def peek(self, access: str) -> KeyReply | None:
        """Return a permanent key if `get` would return it without a lookup, otherwise None."""
        entry = self._entries.get((access, b""))
        return entry.key if entry is not None and self._is_fresh(entry) else None

    def _is_fresh(self, entry: _Entry) -> bool:
        key, fetched_us = entry.key, entry.fetched_us
        now_us = self._now_us()
        if key is None:
            return abs(now_us - fetched_us) < ABSENT_FRESH_US
        return (
            abs(now_us - fetched_us) < KEY_FRESH_US
            and now_us < key.identity.expires_us
            and (key.parent is None or now_us < key.parent.expires_us)
            and not self._is_outdated(entry, key)
        )

    def _is_outdated(self, entry: _Entry, key: KeyReply) -> bool:
        count = self._revoked.applied_count
        if entry.checked_count != count:
            if self._revoked.has_event_after(entry.last_event, _outdating_marks(key)):
                return True
            entry.checked_count = count
        return False


def _identities(key: KeyReply) -> tuple[Identity, ...]:
    """Return a key's identity and the parent identity of a role session or scoped key."""
    return (key.identity,) if key.parent is None else (key.identity, key.parent)


def _revoking_marks(key: KeyReply) -> Iterator[tuple[str, str]]:
    """Yield the marks of the events after which a cached key must not be used.

    A change to the account's IAM policies affects only keys that are authorized by such policies,
    and not keys that are authorized by Keystone roles.
    """
    for identity in _identities(key):
        yield from marks_of(identity)
    if key.policies is not None:
        yield ACCOUNT, key.identity.project_id


def _outdating_marks(key: KeyReply) -> Iterator[tuple[str, str]]:
    """Yield the marks of the events after which a cached key is looked up again."""
    yield ACCOUNT, ALL_ACCOUNTS
    for identity in _identities(key):
        yield from marks_of(identity)
        yield ACCOUNT, identity.project_id
        yield ACCOUNT, identity.user_id
