"""What a cloud does not have is not offered, and what fails can be looked up."""

from __future__ import annotations

import re
from functools import partial

import pytest

from dashboard.app import PAGES
from dashboard.services import NEEDS, lacking
from tests.dashboard.test_machines import until
from tests.dashboard.visitor import Visitor
from tests.support.console_harness import ConsoleSite, Person

MENU = "//nav[@id='places']//li/a/text()"
OF_IDENTITY = (
    *("overview", "keys", "credentials", "people", "limits", "account"),
    *("user", "group", "provider", "mapping", "project"),
)


def ids_of(site: ConsoleSite, admin: Person, *kinds: str) -> list[str]:
    found = site.ask(admin, "GET", "/identity/v3/services").body["services"]
    return [one["id"] for one in found if one["type"] in kinds]


def disable(site: ConsoleSite, admin: Person, *kinds: str) -> None:
    for one in ids_of(site, admin, *kinds):
        wanted = {"service": {"enabled": False}}
        assert site.ask(admin, "PATCH", f"/identity/v3/services/{one}", wanted).status == 200


def test_each_page_says_what_it_needs() -> None:
    free = {path for _, path in PAGES if not lacking(path, frozenset(NEEDS))}
    assert {path for path in free if not path[1:].startswith(OF_IDENTITY)} == set()
    assert lacking("/bucket/measurements", frozenset(NEEDS)) == ["object-store"]


def test_the_menu_follows_the_catalog(own_site: ConsoleSite) -> None:
    """A service is disabled, another deleted, a third loses its endpoints; one that has two types stays while one does."""
    site, admin = own_site, Person(own_site)
    before = admin.get("/console/people").values(MENU)
    calls = list(site.calls)
    disable(site, admin, "orchestration", "block-storage")
    [alarming], [image] = ids_of(site, admin, "alarming"), ids_of(site, admin, "image")
    site.ask(admin, "DELETE", f"/identity/v3/services/{alarming}")
    endpoints = site.ask(admin, "GET", f"/identity/v3/endpoints?service_id={image}")
    for one in endpoints.body["endpoints"]:
        site.ask(admin, "DELETE", f"/identity/v3/endpoints/{one['id']}")
    page = admin.get("/console/people")
    assert site.calls == calls
    assert set(before) - set(page.values(MENU)) == {"Stacks", "Alarms", "Images"}
    assert page.values("//div[@id='keys']//dd/text()")[2:] == page.values(MENU)
    for seen in (admin.get("/console/stacks"), admin.post("/console/stacks", name="s")):
        assert (seen.status, seen.values("//*[@role='alert']")) == (404, [])
        assert "not offered here The page needs orchestration" in seen.main
        assert all("/identity/" in one for one in site.calls)


def test_an_absent_service_is_not_down(own_site: ConsoleSite) -> None:
    """Nobody serves the operators' API here. With identity alone, nothing leads to what is not there."""
    site, admin = own_site, Person(own_site)
    assert "Not all is shown" in admin.get("/console/overview").main
    disable(site, admin, *NEEDS, "volumev3")
    page = admin.get("/console/overview")
    assert "Needs attention" not in page.main
    assert page.values(MENU) == ["Overview", "Keys", "People", "Limits"]
    assert page.values("//nav//h2/text()") == ["Storage", "Project"]
    for link in set(page.values("//a[starts-with(@href, '/')]/@href")):
        assert admin.get(link).status == 200
        assert all("/identity/" in one for one in site.calls)


def test_no_form_where_no_host_takes_a_server(own_site: ConsoleSite) -> None:
    member, admin = Person(own_site, "demo", "demo"), Person(own_site)
    places = "/console/servers", "/console/servers/new"
    for place in places:
        page = member.get(place)
        assert "No machine of this cloud takes servers. Who runs it" in page.main
        assert page.values("//main//form | //main//a[contains(@href, '/new')]") == []
        assert "--without compute" in admin.get(place).main
    own_site.add_host()
    for place in places:
        assert "No machine" not in member.get(place).main
        assert len(own_site.calls) <= 6


def test_a_failure_names_its_requests(own_site: ConsoleSite) -> None:
    """The page's own, and that of the service that refused, whichever dialect it speaks."""
    member = Person(own_site, "demo", "demo")
    for place, count in (
        ("none", 0),
        ("server/no", 1),
        ("bucket/no", 1),
        ("bucket/no/lifecycle", 1),
    ):
        page = member.get(f"/console/{place}")
        own, *others = page.values("//div[@class='fail']//code/text()")
        assert re.fullmatch(r"req-[0-9a-f-]{36}", own)
        assert len(set(others) - {own}) == count, place
        assert page.values("//a[contains(@href, '/request')]") == []


@pytest.mark.slow
def test_a_failure_leads_administrators_to_its_traces(admin: Visitor) -> None:
    for place in ("/console/server/none", "/console/bucket/none"):
        own, part = admin.get(place).values("//a[contains(@href, '/request')]/@href")
        until(partial(admin.get, own), f"GET {place} took")
        until(partial(admin.get, part), "answered 404")
