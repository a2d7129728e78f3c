"""Protocol names in security group rules, and their numbers. Pure.

The names come from the Networking API reference, "Create security group rule". The numbers are
IANA's.
"""

from __future__ import annotations

from collections.abc import Mapping

NUMBERS: Mapping[str, int] = {
    "ah": 51,
    "dccp": 33,
    "egp": 8,
    "esp": 50,
    "gre": 47,
    "hopopt": 0,
    "icmp": 1,
    "icmpv6": 58,
    "igmp": 2,
    "ip": 0,
    "ipip": 4,
    "ipv6-encap": 41,
    "ipv6-frag": 44,
    "ipv6-icmp": 58,
    "ipv6-nonxt": 59,
    "ipv6-opts": 60,
    "ipv6-route": 43,
    "ospf": 89,
    "pgm": 113,
    "rsvp": 46,
    "sctp": 132,
    "tcp": 6,
    "udp": 17,
    "udplite": 136,
    "vrrp": 112,
}


def number_of(protocol: str | None, ethertype: str) -> int | None:
    """Return the IP protocol number that a rule matches, or None if it matches every protocol.

    As in Neutron and iptables, `ip` and `0` mean any protocol, and ICMP in an IPv6 rule means
    ICMPv6. Only the name `hopopt` selects protocol 0 itself.

    Raises ValueError for an unknown name or a number above 255.
    """
    name = (protocol or "any").lower()
    number = int(name) if name.isdecimal() else NUMBERS.get(name, -1)
    if name == "any" or (number == 0 and name != "hopopt"):
        return None
    if not 0 <= number <= 255:
        raise ValueError(f"{name[:80]!r} is not an IP protocol")
    return 58 if number == 1 and ethertype == "IPv6" else number
