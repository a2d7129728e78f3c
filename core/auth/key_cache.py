"""Cache of access keys, each of which is valid until a revocation affects it.

An entry records the newest revocation event that was known before its lookup began. Events are
numbered in commit order, so the lookup saw all changes up to that event. Times cannot decide this,
because a lookup may read the old rows after the revoking transaction has read the clock.
"""

from __future__ import annotations

import asyncio
import contextlib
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
# Requests wait this long for the refresh of a key that is only old, and then use the old copy.
REFRESH_WAIT_S = 1.0

# Takes an access key and its session token, which is "" for a long-term key. Returns None if the
# key is not valid.
KeyLookup = Callable[[str, str], Awaitable[KeyReply | None]]


@dataclass(slots=True)
class _Entry:
    key: KeyReply | None
    fetched_us: int
    last_event: int
    checked_count: int = -1  # The number of applied events at the last check that passed.
    refresh: asyncio.Task[None] | None = None
    wait_until_s: float = 0.0  # By the event loop's clock.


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
        name = _name_of(access, token)
        entry = self._entries.get(name)
        if entry is not None and self._is_fresh(entry):
            return entry.key
        if allow_stale and entry is not None and self._is_unchanged(entry):
            await self._wait_for_refresh(entry, access, token)
            entry = self._entries.get(name)
            if entry is not None and (self._is_fresh(entry) or self._is_unchanged(entry)):
                return entry.key
        try:
            return await self.refresh(access, token)
        except Unavailable:
            if not allow_stale or entry is None or entry.key is None:
                raise
            if self._revoked.has_event_after(entry.last_event, _revoking_marks(entry.key)):
                raise
            return entry.key

    async def refresh(self, access: str, token: str) -> KeyReply | None:
        """Look up a key and cache the result. Raises Unavailable."""
        last_event = self._revoked.last
        key = await self._lookup(access, token)
        if len(self._entries) >= KEYS_MAX:
            # Unknown keys go first, because any client can cause such entries.
            valid = {name: entry for name, entry in self._entries.items() if entry.key is not None}
            self._entries = valid if len(valid) < KEYS_MAX // 2 else {}
        if self._is_cacheable(key):
            self._entries[_name_of(access, token)] = _Entry(key, self._now_us(), last_event)
        return key

    def clear(self) -> None:
        """Drop all entries."""
        self._entries = {}

    def unchanged(self, access: str, token: str) -> KeyReply | None:
        """Return a cached key of any age, unless it has expired or an event affects it."""
        entry = self._entries.get(_name_of(access, token))
        return entry.key if entry is not None and self._is_unchanged(entry) else None

    def needs_refresh(self, access: str, age_us_max: int) -> bool:
        """Return True if a permanent key's entry is missing, too old or affected by an event."""
        entry = self._entries.get((access, b""))
        if entry is None or abs(self._now_us() - entry.fetched_us) > age_us_max:
            return True
        return entry.key is not None and not self._is_unchanged(entry)

    async def _wait_for_refresh(self, entry: _Entry, access: str, token: str) -> None:
        """Refresh an entry in the background, so that an outage delays its requests only once."""

        async def refresh() -> None:
            with contextlib.suppress(Unavailable):  # The next request tries again.
                await self.refresh(access, token)

        now_s = asyncio.get_running_loop().time()
        if entry.refresh is None or entry.refresh.done():
            entry.wait_until_s = now_s + REFRESH_WAIT_S if entry.refresh is None else now_s
            entry.refresh = asyncio.create_task(refresh())
        if now_s < entry.wait_until_s:
            await asyncio.wait([entry.refresh], timeout=entry.wait_until_s - now_s)

    def peek(self, access: str) -> KeyReply | None:
        """Return a permanent key if `get` would return it without a lookup, otherwise None."""
        entry = self._entries.get((access, b""))
        return entry.key if entry is not None and self._is_fresh(entry) else None

    def _is_fresh(self, entry: _Entry) -> bool:
        age_us = abs(self._now_us() - entry.fetched_us)
        if entry.key is None:
            return age_us < ABSENT_FRESH_US
        return age_us < KEY_FRESH_US and self._is_unchanged(entry)

    def _is_unchanged(self, entry: _Entry) -> bool:
        key, now_us = entry.key, self._now_us()
        return (
            key is not None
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


def _name_of(access: str, token: str) -> tuple[str, bytes]:
    return access, hashlib.sha256(token.encode()).digest() if token else b""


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
