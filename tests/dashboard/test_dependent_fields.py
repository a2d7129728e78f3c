"""Forms use every filled-in field or reject the request; they never drop a field silently."""

from __future__ import annotations

import itertools

from core.errors import Refused
from ringstack.dashboard.pages.network.security_groups import RULE_PRESETS, rule_from_form
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

CIDR = "203.0.113.0/24"


def test_no_combination_of_rule_fields_opens_more_than_was_entered() -> None:
    accepted = 0
    for kind, protocol, port, source, cidr in itertools.product(
        [*RULE_PRESETS, "other"], ["tcp", "udp"], ["", "80"], ["", "group", "range"], ["", CIDR]
    ):
        form = {"kind": kind, "protocol": protocol, "port": port, "source": source, "range": cidr}
        try:
            rule = rule_from_form(form, "group")
        except Refused:
            continue
        accepted += 1
        assert not port or rule["port_range_min"] == rule["port_range_max"] == 80, form
        assert not cidr or rule["remote_ip_prefix"] == CIDR, form
        assert protocol == "tcp" or rule["protocol"] == "udp", form
    assert accepted


def test_the_rule_form_uses_a_port_and_source_with_its_default_choices(
    private_harness: ConsoleHarness,
) -> None:
    admin = ConsoleUser(private_harness)
    page = admin.post("/console/security-groups", name="front")
    defaults = {
        name: page.values(f"//select[@name='{name}']/option[1]/@value")[0]
        for name in ("kind", "protocol", "source")
    }
    assert admin.post(f"{page.path}/allow", **defaults).status == 400
    assert admin.post(f"{page.path}/allow", **defaults, port="22").status == 400
    page = admin.post(f"{page.path}/allow", **defaults, port="80", range=CIDR)
    assert f"Inbound Web (HTTP) {CIDR}" in page.main
    assert "Inbound SSH" not in page.main


def test_conflicting_credentials_are_rejected(private_harness: ConsoleHarness) -> None:
    admin = ConsoleUser(private_harness)
    server = admin.post("/console/servers", name="web", key="laptop", public_key="ssh-ed25519 A")
    assert (server.status, "A server has one key" in server.main) == (400, True)
    member = admin.post("/console/people", name="team", role="member", kind="group", password="x")
    assert (member.status, "A group has no password" in member.main) == (400, True)
