"""Tests that every accepted rule protocol becomes the right nftables match."""

from __future__ import annotations

import pytest

from core.api.validation import validate
from networkd import security
from networkd.contract import Rule
from networkd.plan import groups
from networkd.protocols import NUMBERS
from tests.support.services.network_harness import NetworkHarness


@pytest.mark.parametrize("version", [4, 6])
def test_every_accepted_protocol_is_rendered(version: int) -> None:
    family = f"meta nfproto ipv{version} "
    for text in (*NUMBERS, *map(str, range(256)), "IP", "00", "006"):
        protocol = validate(text, security.Protocol)
        assert protocol is not None
        rule = Rule(direction="ingress", ethertype=f"IPv{version}", protocol=protocol)
        number = int(text) if text.isdecimal() else NUMBERS[text.lower()]
        if number == 0 and text != "hopopt":
            assert (groups.match(rule, {}), groups.return_traffic_matches(rule, {})) == (
                family,
                [family],
            ), text
        elif version == 6 and number in {0, 43, 44, 60}:
            assert groups.match(rule, {}) == f"{family}ip6 nexthdr {number} ", text
        else:
            number = 58 if (version, number) == (6, 1) else number
            assert groups.match(rule, {}) == f"{family}meta l4proto {number} ", text


def test_synonyms_are_duplicates(harness: NetworkHarness) -> None:
    group_id = harness.create("security_group", name="web")["id"]

    def add(protocol: str | int | None, ethertype: str) -> int:
        rule = {"security_group_id": group_id, "direction": "ingress"}
        body = {"security_group_rule": rule | {"protocol": protocol, "ethertype": ethertype}}
        return harness.call("POST", "/security-group-rules", body).status

    for ethertype, first, *synonyms in (
        ("IPv4", None, "any"),
        ("IPv4", "ip", "0", 0, "00"),
        ("IPv4", "tcp", "6", "006", "TCP"),
        ("IPv6", "icmp", "1", "58", "icmpv6", "ipv6-icmp"),
        ("IPv6", "0", "ip"),
        ("IPv6", "hopopt", "HOPOPT"),
    ):
        assert add(first, str(ethertype)) == 201, first
        assert {add(protocol, str(ethertype)) for protocol in synonyms} == {409}, first
