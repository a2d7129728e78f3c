"""What `up` and `doctor` say of guests' way to the world."""

from __future__ import annotations

from cli.cloud.nat import advice

PUBLIC = {"provider:physical_network": "public"}
CIDR = "172.24.4.0/24"


def said(*outside: dict[str, str], carried: tuple[str, ...] = (), rules: str = "") -> str:
    return advice(outside, [CIDR], carried, rules=rules, command="ringstack nat on")


def test_guests_without_a_way_out_are_told_of_with_what_helps() -> None:
    """No external network, or one that ends in this machine."""
    assert "no external network" in said()
    assert "`ringstack nat on`" in said(PUBLIC)
    docker = 'ip saddr 172.17.0.0/16 oifname != "docker0" masquerade'
    assert "`ringstack nat on`" in said(PUBLIC, rules=docker)


def test_who_has_seen_to_it_hears_nothing() -> None:
    """By a bridge, or by rules of one's own."""
    assert said(PUBLIC, carried=("public",)) == ""
    assert said(PUBLIC, rules=f"ip saddr {CIDR} masquerade") == ""
    assert said(PUBLIC, rules='oifname "eth0" masquerade') == ""
