"""EC2 and Neutron disagree on the meaning of IP protocol 0 in a security group rule."""

from __future__ import annotations

from networkd.protocols import number_of
from stackd.resources.amazon_security_group import to_native_rule


def test_only_minus_one_allows_every_protocol() -> None:
    for protocol, number in (("-1", None), ("0", 0), (0, 0), ("00", 0), ("IP", 0), ("tcp", 6)):
        rule = to_native_rule({"IpProtocol": protocol}, "ingress")
        assert number_of(rule.get("protocol"), "IPv4") == number
