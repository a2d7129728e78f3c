"""Tests that the console hides absent services and shows request IDs on failure."""

from __future__ import annotations

import re
from functools import partial

import pytest

from ringstack.dashboard.routes import PAGES
from ringstack.dashboard.services import REQUIRED_SERVICES, missing_for_page
from tests.dashboard.console_client import ConsoleClient
from tests.dashboard.page_checks import MENU_XPATH, disable_services, get_service_ids, wait_for_text
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

IDENTITY_PAGES = (
    *("overview", "keys", "credentials", "people", "limits", "account"),
    *("user", "group", "provider", "mapping", "project"),
    *("search", "docs"),
)


def test_each_page_declares_its_required_services() -> None:
    without_requirements = {
        path for _, path in PAGES if not missing_for_page(path, frozenset(REQUIRED_SERVICES))
    }
    assert {
        path for path in without_requirements if not path[1:].startswith(IDENTITY_PAGES)
    } == set()
    assert missing_for_page("/bucket/measurements", frozenset(REQUIRED_SERVICES)) == [
        "object-store"
    ]


def test_the_menu_follows_the_catalog(private_harness: ConsoleHarness) -> None:
    """Covers a disabled service, a deleted one and one without endpoints.

    A service with two types stays in the menu while either type remains.
    """
    harness, admin = private_harness, ConsoleUser(private_harness)
    before = admin.get("/console/people").values(MENU_XPATH)
    calls = list(harness.calls)
    disable_services(harness, admin, "orchestration", "block-storage")
    [alarming], [image] = (
        get_service_ids(harness, admin, "alarming"),
        get_service_ids(harness, admin, "image"),
    )
    harness.call_api(admin, "DELETE", f"/identity/v3/services/{alarming}")
    endpoints = harness.call_api(admin, "GET", f"/identity/v3/endpoints?service_id={image}")
    for endpoint in endpoints.body["endpoints"]:
        harness.call_api(admin, "DELETE", f"/identity/v3/endpoints/{endpoint['id']}")
    page = admin.get("/console/people")
    assert harness.calls == calls
    assert set(before) - set(page.values(MENU_XPATH)) == {"Stacks", "Alarms", "Images"}
    assert page.values("//div[@id='key-help']//dd/text()")[3:] == page.values(
        "//nav[@id='places']//a[@data-key]/text()"
    )
    for response in (admin.get("/console/stacks"), admin.post("/console/stacks", name="s")):
        assert (response.status, response.values("//*[@role='alert']")) == (404, [])
        assert "not available This page requires orchestration" in response.main
        assert all("/identity/" in call for call in harness.calls)


def test_absent_service_is_not_reported_as_down(private_harness: ConsoleHarness) -> None:
    """The operator API is not served here. With only identity, no link leads to a missing page."""
    harness, admin = private_harness, ConsoleUser(private_harness)
    assert "Some data is unavailable" in admin.get("/console/overview").main
    disable_services(harness, admin, *REQUIRED_SERVICES, "volumev3")
    page = admin.get("/console/overview")
    assert "Needs attention" not in page.main
    assert page.values(MENU_XPATH) == [
        *("Overview", "Access keys", "Users", "Quotas"),
        *("Projects", "All users"),
    ]
    assert page.values("//nav//h2/text()") == ["Storage", "Project", "Admin"]
    for link in set(page.values("//a[starts-with(@href, '/')]/@href")):
        assert admin.get(link).status == 200
        assert all("/identity/" in call for call in harness.calls)


def test_server_form_is_hidden_without_compute_hosts(private_harness: ConsoleHarness) -> None:
    member, admin = ConsoleUser(private_harness, "demo", "demo"), ConsoleUser(private_harness)
    paths = "/console/servers", "/console/servers/new"
    for path in paths:
        page = member.get(path)
        assert "No compute hosts are available. An administrator can add" in page.main
        assert page.values("//main//form | //main//a[contains(@href, '/new')]") == []
        assert "--without compute" in admin.get(path).main
    private_harness.add_host()
    for path in paths:
        assert "No compute hosts" not in member.get(path).main
        assert len(private_harness.calls) <= (7 if path.endswith("/new") else 6)


def test_error_page_shows_request_ids(private_harness: ConsoleHarness) -> None:
    """It shows the page's request ID and that of the failed service call, for any API."""
    member = ConsoleUser(private_harness, "demo", "demo")
    for path, count in (
        ("none", 0),
        ("server/no", 1),
        ("bucket/no", 1),
        ("bucket/no/lifecycle", 1),
    ):
        page = member.get(f"/console/{path}")
        page_request_id, *others = page.values("//div[@class='fail']//code/text()")
        assert re.fullmatch(r"req-[0-9a-f-]{36}", page_request_id)
        assert len(set(others) - {page_request_id}) == count, path
        assert page.values("//a[contains(@href, '/request')]") == []


@pytest.mark.slow
def test_error_page_links_administrators_to_traces(admin: ConsoleClient) -> None:
    for path in ("/console/server/none", "/console/bucket/none"):
        page_trace, call_trace = admin.get(path).values("//a[contains(@href, '/request')]/@href")
        wait_for_text(partial(admin.get, page_trace), f"GET {path} took")
        wait_for_text(partial(admin.get, call_trace), "returned 404")
