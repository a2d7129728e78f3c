"""Tests of the advice that `up` and `doctor` give about guests' internet access."""

from __future__ import annotations

from ringstack.cli.cloud.nat import egress_advice

PUBLIC = {"provider:physical_network": "public"}
CIDR = "172.24.4.0/24"


def advice_for(*outside: dict[str, str], carried: tuple[str, ...] = (), rules: str = "") -> str:
    return egress_advice(outside, [CIDR], carried, rules=rules, command="ringstack nat on")


def test_missing_egress_is_reported_with_a_fix() -> None:
    """There is either no external network, or one that ends at this machine."""
    assert "no external network" in advice_for()
    assert "`ringstack nat on`" in advice_for(PUBLIC)
    docker = 'ip saddr 172.17.0.0/16 oifname != "docker0" masquerade'
    assert "`ringstack nat on`" in advice_for(PUBLIC, rules=docker)


def test_no_advice_if_egress_is_configured() -> None:
    """Either a bridge or the operator's own NAT rules are enough."""
    assert advice_for(PUBLIC, carried=("public",)) == ""
    assert advice_for(PUBLIC, rules=f"ip saddr {CIDR} masquerade") == ""
    assert advice_for(PUBLIC, rules='oifname "eth0" masquerade') == ""
