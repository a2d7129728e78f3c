"""Cache of the response bodies of validated tokens.

Services validate the same tokens repeatedly, and a token's body changes only when the database
does. Every commit by this process clears the cache. If other processes share the database, entries
also expire after `TTL_US`. A token's validity is still checked on every request.
"""

from __future__ import annotations

from authd.default_endpoints import Origins
from authd.service import Service

CACHED_MAX = 1000
TTL_US = 2_000_000

Key = tuple[str, bool, Origins | None]


class TokenBodyCache:
    """Cached token bodies, keyed by the token, whether they include the catalog, and its addresses.

    The addresses are part of the key, so that a client's Host header cannot affect other clients.
    """

    def __init__(self, service: Service) -> None:
        self._service = service
        self._bodies: dict[Key, tuple[bytes, int]] = {}
        self.generation = 0
        service.database.commit_hooks.append(self._invalidate)

    async def _invalidate(self) -> None:
        self.generation += 1
        self._bodies.clear()

    def get(self, key: Key) -> bytes | None:
        """Return the cached body, or None if it is missing or expired."""
        entry = self._bodies.get(key)
        if entry is None:
            return None
        body, cached_us = entry
        shared = not self._service.database.sqlite
        if shared and self._service.now_us() - cached_us > TTL_US:
            return None
        return body

    def store(self, key: Key, body: bytes, generation: int) -> None:
        """Cache a token body, unless a database commit may have made it stale.

        `generation` is the value that `self.generation` had before the body was read. Every commit
        increments that counter.
        """
        if generation != self.generation:
            return
        if len(self._bodies) >= CACHED_MAX:
            self._bodies.clear()
        self._bodies[key] = (body, self._service.now_us())
