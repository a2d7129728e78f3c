"""Tests of the pages for load balancers and certificates, on an in-process control plane."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.dashboard.balancer_resources import apply_changes, change, upload_certificate
from tests.dashboard.page_checks import MENU_XPATH, disable_services
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

LBAAS, NETWORK = "/load-balancer/v2/lbaas", "/network/v2.0"
DETAIL_CALLS_MAX = 9  # Two of them validate the session and list its projects.


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleHarness]:
    harness = ConsoleHarness(tmp_path_factory.mktemp("balancers"))
    yield harness
    harness.close()


@pytest.fixture(scope="module")
def admin(harness: ConsoleHarness) -> ConsoleUser:
    return ConsoleUser(harness)


@pytest.fixture(scope="module")
def form(harness: ConsoleHarness, admin: ConsoleUser) -> dict[str, str]:
    """Valid fields of the create form, for a subnet that is routed to an external network."""

    def create(kind: str, **attributes: Any) -> str:
        reply = harness.call_api(admin, "POST", f"{NETWORK}/{kind}s", {kind: attributes})
        return str(reply.body[kind]["id"])

    external = create("network", name="world", **{"router:external": True})
    create("subnet", network_id=external, ip_version=4, cidr="198.51.100.0/24")
    router = create("router", external_gateway_info={"network_id": external})
    admin.post("/console/networks", name="shop", range="10.0.1.0/24", way=router)
    [subnet, _] = admin.get("/console/load-balancers/new").values("//*[@name='subnet']/*/@value")
    return {
        "name": "shop",
        "subnet": subnet,
        "protocol": "HTTP",
        "check": "HTTP",
        "outside": external,
    }


def test_life_cycle(harness: ConsoleHarness, admin: ConsoleUser, form: dict[str, str]) -> None:
    page = admin.post("/console/load-balancers", **form, check_path="/health")
    assert len(harness.calls) <= DETAIL_CALLS_MAX
    assert "198.51.100." in page.main
    apply_changes(harness)
    balancer = page.path
    [pool] = page.values("//a[contains(@href, '/pool/')]/@href")
    page = change(harness, admin, f"{pool}/member", address="10.0.1.7", member_port="8080")
    assert "HTTP check of /health" in page.main
    assert "10.0.1.7:8080" in admin.get(balancer).main
    [member] = page.values("//button[@name='member']/@value")
    assert "Remove the member from shop?" in admin.post(f"{pool}/remove", member=member).main
    assert (
        "10.0.1.7" not in change(harness, admin, f"{pool}/remove", member=member, sure="yes").main
    )
    assert "Without a monitor" in change(harness, admin, f"{pool}/unmonitor", sure="yes").main
    assert "TCP check" in change(harness, admin, f"{pool}/monitor", check="TCP").main
    assert "Associate" in change(harness, admin, f"{balancer}/disassociate", sure="yes").main
    assert "Delete load balancer shop permanently?" in admin.post(f"{balancer}/delete").main
    assert "No load balancers yet" in change(harness, admin, f"{balancer}/delete", sure="yes").main


def test_https_listener_and_policies(
    harness: ConsoleHarness, admin: ConsoleUser, form: dict[str, str]
) -> None:
    balancer = change(harness, admin, "/console/load-balancers", **form | {"outside": ""}).path
    certificate = upload_certificate(admin, "shop.example.org")
    fields = {"protocol": "TERMINATED_HTTPS", "certificate": certificate}
    page = change(harness, admin, f"{balancer}/listener", **fields)
    [listener] = page.values("//a[.='HTTPS 443']/@href")
    rule = {"type": "PATH", "compare_type": "STARTS_WITH", "value": "/<b>"}
    policy = {"listener_id": listener[-36:], "action": "REJECT", "rules": [rule]}
    assert (
        harness.call_api(admin, "POST", f"{LBAAS}/l7policies", {"l7policy": policy}).status == 201
    )
    apply_changes(harness)
    page = admin.get(listener)
    assert "path starts with /<b> Reject" in page.main
    assert "Keep shop.example.org" in page.main
    change(harness, admin, "/console/certificates/delete", reference=certificate, sure="yes")
    assert harness.call_api(admin, "GET", "/key-manager/v1/secrets").body["total"] == 0
    assert "HTTPS 443" not in change(harness, admin, f"{listener}/delete", sure="yes").main
    change(harness, admin, f"{balancer}/delete", sure="yes")


def test_refused_form_keeps_its_values(admin: ConsoleUser, form: dict[str, str]) -> None:
    for fields, message in (
        ({"protocol": "TCP"}, "A port must be"),
        ({"check": "TCP", "check_path": "/"}, "Only an HTTP health check"),
        ({"member_port": "81"}, "Select the servers"),
        ({"protocol": "TERMINATED_HTTPS"}, "returned 400"),
    ):
        page = admin.post("/console/load-balancers", **form | fields)
        assert (page.status, page.values("//input[@name='name']/@value")) == (400, ["shop"])
        assert message in page.main


def test_failed_floating_ip_leads_to_the_created_balancer(
    harness: ConsoleHarness, admin: ConsoleUser, form: dict[str, str]
) -> None:
    page = admin.post("/console/load-balancers", **form | {"outside": form["subnet"]})
    assert "was created without a floating IP" in page.main
    [delete] = page.values("//main//form[contains(@action, '/delete')]/@action")
    apply_changes(harness)
    change(harness, admin, delete, sure="yes")


def test_disabled_service_is_hidden(private_harness: ConsoleHarness) -> None:
    admin = ConsoleUser(private_harness)
    disable_services(private_harness, admin, "load-balancer")
    page = admin.get("/console/load-balancers")
    assert (page.status, "Load balancers" in page.values(MENU_XPATH)) == (404, False)
