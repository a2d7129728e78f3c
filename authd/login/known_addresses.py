"""Addresses from which somebody has shown the right secret, and which strangers elsewhere cannot close to them. Pure.

Whoever tries passwords of a user makes the queue longer and brings about a lock (`authd.login.logins`). Neither concerns the
user at an address from which they have logged in before: it has a queue and a count of its own. Kept in memory; after a
restart everybody is a stranger until their next log-in.
"""

from __future__ import annotations

from ipaddress import IPv6Address, IPv6Network
from typing import NamedTuple

from core.sql.rows import Row

KEPT_MAX = 10_000
HALF_BITS = 64


class LoginSource(NamedTuple):
    """Who wants a secret checked: the address they come from, and the user or credential as they call it."""

    source: str
    name: str


def asker_of(address: str, name: str) -> LoginSource:
    """Who asks from an address. Of an IPv6 address the first half counts: whoever has one has all with that beginning."""
    if ":" not in address:
        return LoginSource(address, name)
    whole = IPv6Address(address.partition("%")[0])
    half = IPv6Network((int(whole), HALF_BITS), strict=False)
    return LoginSource(str(whole.ipv4_mapped or half), name)


class KnownAddresses:
    """The askers who were right, those who came last at the end."""

    def __init__(self) -> None:
        self._failures: dict[LoginSource, Row] = {}

    def welcome(self, asker: LoginSource) -> None:
        """Remember one whose secret was right; wrong ones before are forgotten."""
        self._failures.pop(asker, None)
        if len(self._failures) >= KEPT_MAX:
            del self._failures[next(iter(self._failures))]
        self._failures[asker] = {"failed_count": 0, "failed_us": 0}

    def __contains__(self, asker: LoginSource) -> bool:
        return asker in self._failures

    def failures(self, asker: LoginSource) -> Row | None:
        """What was wrong since: `failed_count` and `failed_us`, the caller's to change. None for a stranger."""
        return self._failures.get(asker)
