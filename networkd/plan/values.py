"""Validation of values at the point where they enter a device, rule or file. Pure.

The API has already validated them, but the agent runs as root and the API may be unprivileged. A
line break would inject a configuration line, and with it a command. An invalid value raises
ValueError, and its resource is omitted and reported.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from ipaddress import (
    IPv4Network,
    IPv6Network,
    collapse_addresses,
    ip_address,
    ip_interface,
    ip_network,
)

UUID = re.compile(r"[0-9a-f]{8}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{12}")
MAC = re.compile(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")
LABEL = re.compile(r"[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?")
DEVICE = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,14}")


def _require_match(pattern: re.Pattern[str], value: str, description: str) -> str:
    if not pattern.fullmatch(value):
        raise ValueError(f"{value[:80]!r} is not a valid {description}")
    return value


def _without_zone(value: str) -> str:
    """Reject an IPv6 zone ID, in which `ipaddress` accepts any text, including line breaks."""
    if "%" in value:
        raise ValueError(f"{value[:80]!r} is not a valid address: it has a zone ID")
    return value


def identifier(value: str) -> str:
    """Validate an API resource ID."""
    return _require_match(UUID, value, "ID")


def mac(value: str) -> str:
    """Validate a MAC address and return it in lower case."""
    return _require_match(MAC, value.lower(), "MAC address")


def label(value: str) -> str:
    """Validate one label of a host name (RFC 1123)."""
    return _require_match(LABEL, value, "host name")


def device(value: str) -> str:
    """Validate an interface name."""
    return _require_match(DEVICE, value, "interface name")


def address(value: str) -> str:
    """Return an IP address in canonical form."""
    return str(ip_address(_without_zone(value)))


def version(value: str) -> int:
    """Return the IP version (4 or 6) of an address or network."""
    return ip_network(value.partition("/")[0]).version


def cidr(value: str) -> str:
    """Return a canonical CIDR. A single address becomes a full-length prefix."""
    return str(ip_network(_without_zone(value), strict=False))


def interface(value: str) -> str:
    """Return an address with its prefix length in canonical form (`10.0.0.1/24`)."""
    return str(ip_interface(_without_zone(value)))


def length(value: str) -> int:
    """Return the prefix length of a network."""
    return ip_network(value, strict=False).prefixlen


def collapsed(values: Iterable[str], ip_version: int) -> list[str]:
    """Return the networks of one IP version, merged and sorted as nft sets require."""
    ipv4: list[IPv4Network] = []
    ipv6: list[IPv6Network] = []
    for value in values:
        network = ip_network(_without_zone(value), strict=False)
        if isinstance(network, IPv4Network):
            ipv4.append(network)
        else:
            ipv6.append(network)
    merged = collapse_addresses(ipv4) if ip_version == 4 else collapse_addresses(ipv6)
    return [str(network) for network in merged]


def link_local(mac_address: str) -> str:
    """Return the IPv6 link-local address derived from a MAC (RFC 4291 appendix A)."""
    octets = [int(part, 16) for part in mac(mac_address).split(":")]
    octets[0] ^= 2
    groups = [*octets[:3], 0xFF, 0xFE, *octets[3:]]
    text = ":".join(f"{groups[i]:02x}{groups[i + 1]:02x}" for i in range(0, 8, 2))
    return str(ip_address(f"fe80::{text}"))
