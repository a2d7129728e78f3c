"""Admission control that decides which connections an overloaded server keeps.

Clients are not authenticated when they connect, so slots are shared by source address. One address
may hold as many connections as remain free. A reverse proxy can thus use at most half of all
slots, and the other half stays available to other addresses.

Beyond that limit, connections that are waiting for their client are evicted. Eviction starts with
the address that holds the most, and with its earliest deadlines. A new connection is rejected only
if none can be evicted.
"""

from __future__ import annotations

import ipaddress
import math
from collections.abc import Iterator
from typing import Generic, Protocol, TypeVar

# Evict this fraction (1 in N) of the limit per search, because searching is slow.
EVICTION_DIVISOR = 100
PAUSE_S = 0.1  # Pause after a search that found nothing to evict.
# Length of the IPv6 prefix that always belongs to a single customer (RFC 6177).
SITE_PREFIX = 64


def has_share(own_count: int, used_count: int, limit: int) -> bool:
    """Return True if a client may take another slot.

    It may if it holds fewer slots (`own_count`) than remain free (`limit - used_count`).
    """
    return own_count < limit - used_count


class AdmittedConnection(Protocol):
    """A connection as seen by admission control."""

    @property
    def origin(self) -> str:
        """The client address or network whose limit this connection counts toward."""
        ...

    def due(self) -> float:
        """Return the time in seconds at which the server stops waiting for the client.

        Return infinity while the server is working on a request and not waiting for the client.
        """
        ...

    def abort(self) -> None:
        """Close the connection immediately."""
        ...


V = TypeVar("V", bound=AdmittedConnection)


def origin_of(address: str) -> str:
    """Return the key under which the connections from a client address are counted.

    The key is the address for IPv4. For IPv6 it is the /64 network, because one client can use all
    addresses in that network.
    """
    try:
        parsed = ipaddress.ip_address(address.partition("%")[0])
    except ValueError:
        return address
    if parsed.version == 4:
        return address
    if parsed.ipv4_mapped is not None:
        return str(parsed.ipv4_mapped)
    return str(ipaddress.ip_network((parsed, SITE_PREFIX), strict=False))


class Admission(Generic[V]):
    """The set of a server's connections, limited to `limit`."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._count = 0
        self._connections: dict[str, set[V]] = {}
        self._no_eviction_until = 0.0
        self._no_eviction_count = 0

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[V]:
        for connections in self._connections.values():
            yield from connections

    def admit(self, connection: V, now: float) -> bool:
        """Add a new connection, evicting others if needed; return False if it must close.

        The connection is counted until it is discarded, even if it was rejected.
        """
        self._connections.setdefault(connection.origin, set()).add(connection)
        self._count += 1
        if len(self._connections[connection.origin]) <= self._limit - self._count:
            return True
        evicted = self._select_evictions(connection, now)
        for other in evicted:
            self.discard(other)
            other.abort()
        return bool(evicted)

    def discard(self, connection: V) -> None:
        """Stop counting a connection, if it is still counted."""
        connections = self._connections.get(connection.origin, set())
        if connection in connections:
            connections.remove(connection)
            self._count -= 1
            if not connections:
                del self._connections[connection.origin]

    def _select_evictions(self, newcomer: V, now: float) -> list[V]:
        newcomer_count = len(self._connections[newcomer.origin])
        if now < self._no_eviction_until and newcomer_count >= self._no_eviction_count:
            return []
        largest_count, waiting = 0, list[tuple[float, V]]()
        for connections in self._connections.values():
            if len(connections) < max(newcomer_count, largest_count):
                continue
            evictable = [
                (due, connection)
                for connection in connections
                if connection is not newcomer and (due := connection.due()) < math.inf
            ]
            if evictable and len(connections) > largest_count:
                largest_count, waiting = len(connections), []
            waiting += evictable
        if not waiting:
            self._no_eviction_until, self._no_eviction_count = now + PAUSE_S, newcomer_count
        waiting.sort(key=lambda pair: pair[0])
        return [connection for _, connection in waiting[: max(1, self._limit // EVICTION_DIVISOR)]]
