"""Addresses from which a user has logged in, which are exempt from account lockout. Pure.

Guessing a user's password fills the queue and triggers a lockout (`authd.login.logins`). Neither
affects the user at a known address, which has a separate queue and failure count. The state is in
memory, so after a restart every address is unknown until its next login.
"""

from __future__ import annotations

from ipaddress import IPv6Address, IPv6Network
from typing import NamedTuple, TypedDict

SOURCES_MAX = 10_000
IPV6_PREFIX_BITS = 64


class LoginSource(NamedTuple):
    """The origin of a login attempt: the client address and the user or credential name."""

    address: str
    name: str


class Failures(TypedDict):
    """The count and last time of a source's failed logins, named as the columns of a user."""

    failed_count: int
    failed_us: int


def login_source_of(address: str, name: str) -> LoginSource:
    """Return the login source for an address and a name.

    An IPv6 address is reduced to its /64 prefix, because one client controls the whole prefix.
    """
    if ":" not in address:
        return LoginSource(address, name)
    ipv6_address = IPv6Address(address.partition("%")[0])
    prefix = IPv6Network((int(ipv6_address), IPV6_PREFIX_BITS), strict=False)
    return LoginSource(str(ipv6_address.ipv4_mapped or prefix), name)


class KnownAddresses:
    """The sources that have logged in successfully, most recent last."""

    def __init__(self) -> None:
        self._failures: dict[LoginSource, Failures] = {}

    def record_success(self, source: LoginSource) -> None:
        """Record a successful login and reset the source's failure count."""
        self._failures.pop(source, None)
        if len(self._failures) >= SOURCES_MAX:
            del self._failures[next(iter(self._failures))]
        self._failures[source] = {"failed_count": 0, "failed_us": 0}

    def __contains__(self, source: LoginSource) -> bool:
        return source in self._failures

    def failures(self, source: LoginSource) -> Failures | None:
        """Return the source's failures since its last login, or None if it is unknown.

        The caller may modify the returned `failed_count` and `failed_us`.
        """
        return self._failures.get(source)
