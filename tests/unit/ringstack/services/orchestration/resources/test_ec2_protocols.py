"""EC2 and Neutron disagree on the meaning of IP protocol 0 in a security group rule."""

from __future__ import annotations

from networkd.protocols import number_of
from ringstack.services.ec2.mapping.security_groups import native_rule, permission


def test_only_minus_one_allows_every_protocol() -> None:
    for protocol, number in (("-1", None), ("0", 0), (0, 0), ("00", 0), ("IP", 0), ("tcp", 6)):
        values = {"IpProtocol": protocol, "FromPort": 1, "ToPort": 2}
        rule = native_rule(permission("ingress", values, "0.0.0.0/0"))
        assert number_of(rule["protocol"], "IPv4") == number
