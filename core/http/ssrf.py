"""Protection against server-side request forgery (CVE-2026-34881). Pure.

It applies to URLs supplied by users, such as image sources and alarm actions. Only public Internet
addresses are allowed, plus networks that the operator lists.

Checks apply to the address that is connected to, never to the name. Alternative address spellings,
redirects and DNS rebinding therefore cannot reach internal hosts. If an address embeds another,
both are checked.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Container, Iterable
from typing import NamedTuple
from urllib.parse import urlsplit

from core.errors import Refused

PORTS = {"http": 80, "https": 443}
URL_CHARS_MAX = 2048
NAT64 = ipaddress.ip_network("64:ff9b::/96")
# All global IPv6 unicast. Other ranges, such as fec0::/10, are local.
UNICAST = ipaddress.ip_network("2000::/3")
# Bits that precede the embedded IPv4 address (RFC 5214, section 6.1).
ISATAP = frozenset({0x0000_5EFE, 0x0200_5EFE})

Address = ipaddress.IPv4Address | ipaddress.IPv6Address
Network = ipaddress.IPv4Network | ipaddress.IPv6Network


class ParsedUrl(NamedTuple):
    """A parsed URL. `target` is the path and query, and `host` has no brackets."""

    scheme: str
    host: str
    port: int
    target: str

    @property
    def tls(self) -> bool:
        """True if the URL uses HTTPS."""
        return self.scheme == "https"

    @property
    def authority(self) -> str:
        """The host and port as they appear in the Host header."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.port == PORTS[self.scheme] else f"{host}:{self.port}"


def parse_url(url: str) -> ParsedUrl:
    """Parse and validate an HTTP or HTTPS URL, or raise Refused("BadUrl")."""
    if len(url) > URL_CHARS_MAX or not all("!" <= char <= "~" for char in url):
        raise bad_url("the URL is too long or contains characters that must be escaped")
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        raise bad_url("the URL is malformed") from None
    scheme = parts.scheme.lower()
    if scheme not in PORTS:
        raise bad_url("only http and https URLs are supported")
    if not parts.hostname or "@" in parts.netloc or "%" in parts.netloc:
        raise bad_url("the URL must have a plain host name and no credentials")
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    return ParsedUrl(scheme, parts.hostname, port or PORTS[scheme], target)


def bad_url(message: str) -> Refused:
    """Return the error for an invalid or forbidden URL."""
    return Refused("BadUrl", message)


def check_literal(parsed_url: ParsedUrl, allow: Iterable[Network], ports: Container[int]) -> None:
    """Check a URL whose host is `localhost` or an IP literal, without a DNS lookup.

    Raises:
        Refused: With code BadUrl, if the address or port is not allowed.
    """
    if parsed_url.host.lower().rstrip(".") == "localhost":
        check(ipaddress.ip_address("127.0.0.1"), parsed_url.port, allow, ports)
    address = literal(parsed_url.host)
    if address is not None:
        check(address, parsed_url.port, allow, ports)


def literal(host: str) -> Address | None:
    """Return the host as an IP address, or None if it is a name."""
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def check(address: Address, port: int, allow: Iterable[Network], ports: Container[int]) -> None:
    """Raise Refused("BadUrl") unless connecting to the address and port is allowed."""
    if any(address.version == network.version and address in network for network in allow):
        return
    if any(not _public(candidate) for candidate in {address, *embedded(address)}):
        raise bad_url(f"the address {address} is not public")
    if port not in PORTS.values() and port not in ports:
        raise bad_url(f"the port {port} is not allowed")


def _public(address: Address) -> bool:
    if address.version == 6 and address not in UNICAST:
        return False
    return address.is_global and not (
        address.is_multicast
        or address.is_reserved
        or address.is_unspecified
        or address.is_loopback
        or address.is_link_local
        or address.is_private
    )


def embedded(address: Address) -> list[Address]:
    """Return the IPv4 addresses embedded in an IPv6 address.

    This covers IPv4-mapped, IPv4-compatible, 6to4, Teredo, NAT64 and ISATAP addresses.
    """
    if address.version == 4:
        return []
    candidates: list[Address | None] = [address.ipv4_mapped, address.sixtofour]
    if address.teredo:
        candidates += address.teredo
    number = int(address)
    if address in NAT64 or number >> 32 == 0 or number >> 32 & 0xFFFF_FFFF in ISATAP:
        candidates.append(ipaddress.IPv4Address(number & 0xFFFF_FFFF))
    return [candidate for candidate in candidates if candidate is not None]
