"""Which connections a server keeps when more come than it can hold.

Whoever connects needs no account, so connections are shared out by the address they come from: one address may hold as many as are
still free. So a proxy in front may have half of all, and each crowd leaves as much to others as it takes. Beyond that, connections
which wait for their client make way for new ones: first those of the address that holds most, and of these the ones that are due
soonest. Only when nothing waits is the newcomer refused.
"""

from __future__ import annotations

import ipaddress
import math
from collections.abc import Iterator
from typing import Generic, Protocol, TypeVar

AT_ONCE = 100  # one in so many goes when somebody must: to look for them takes a while
PAUSE_S = 0.1  # between two searches that find nobody
SITE_PREFIX = 64  # bits of an IPv6 address that one customer always has to himself (RFC 6177)


def has_share(held: int, taken: int, most: int) -> bool:
    """Whether somebody may have one more of `most` places, of which `taken` are: as many as are left free. Pure."""
    return held < most - taken


class Visitor(Protocol):
    """A connection."""

    @property
    def origin(self) -> str:
        """Whom it counts for, see `origin_of`."""
        ...

    def due(self) -> float:
        """When the client must have done what is waited for, in seconds; infinity while the client waits for us."""
        ...

    def abort(self) -> None:
        """Go at once."""
        ...


V = TypeVar("V", bound=Visitor)


def origin_of(address: str) -> str:
    """Whom an address belongs to: itself, or the network of an IPv6 address."""
    try:
        found = ipaddress.ip_address(address.partition("%")[0])
    except ValueError:
        return address
    if found.version == 4:
        return address
    if found.ipv4_mapped is not None:
        return str(found.ipv4_mapped)
    return str(ipaddress.ip_network((found, SITE_PREFIX), strict=False))


class Admission(Generic[V]):
    """All connections of a server, at most `most`."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._count = 0
        self._held: dict[str, set[V]] = {}
        self._vain_until = 0.0
        self._vain_held = 0

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[V]:
        for some in self._held.values():
            yield from some

    def admit(self, one: V, now: float) -> bool:
        """Count a newcomer, for whom others may have to go. False when there is no room; it counts until it is discarded."""
        self._held.setdefault(one.origin, set()).add(one)
        self._count += 1
        if len(self._held[one.origin]) <= self._most - self._count:
            return True
        leaving = self._making_way(one, now)
        for other in leaving:
            self.discard(other)
            other.abort()
        return bool(leaving)

    def discard(self, one: V) -> None:
        """Count it no more; it may have gone already."""
        some = self._held.get(one.origin, set())
        if one in some:
            some.remove(one)
            self._count -= 1
            if not some:
                del self._held[one.origin]

    def _making_way(self, newcomer: V, now: float) -> list[V]:
        held = len(self._held[newcomer.origin])
        if now < self._vain_until and held >= self._vain_held:
            return []
        greediest, waiting = 0, list[tuple[float, V]]()
        for some in self._held.values():
            if len(some) < max(held, greediest):
                continue
            found = [
                (due, one) for one in some if one is not newcomer and (due := one.due()) < math.inf
            ]
            if found and len(some) > greediest:
                greediest, waiting = len(some), []
            waiting += found
        if not waiting:
            self._vain_until, self._vain_held = now + PAUSE_S, held
        waiting.sort(key=lambda pair: pair[0])
        return [one for _, one in waiting[: max(1, self._most // AT_ONCE)]]
