"""Tests of the search page and of the documentation that the console serves."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlencode

import pytest
from lxml import html

from core.http.message import Request, Response
from ringstack.dashboard import guide_links, markdown
from ringstack.dashboard.app import Console
from ringstack.dashboard.pages import search
from ringstack.dashboard.pages.documentation import published_files
from ringstack.dashboard.pages.resource_types import SOURCES, Result
from ringstack.dashboard.routes import PAGES, find_route
from tests.dashboard.console_client import LoadedPage
from tests.dashboard.page_checks import assert_resolves
from tests.support.services.console_harness import SECRETS, ConsoleHarness, ConsoleUser, check_page

GROUPS = "//main//section//h2/text()"
NOTICES = "//main//*[@role='status']/p"


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleHarness]:
    harness = ConsoleHarness(tmp_path_factory.mktemp("search"), objects=True)
    yield harness
    harness.close()


@pytest.fixture(scope="module")
def admin(harness: ConsoleHarness) -> ConsoleUser:
    """The administrator, whose project has resources of several types named "shop-…"."""
    user = ConsoleUser(harness)
    user.post("/console/buckets", name="shop-assets")
    for collection, wrapper, names in (
        ("network/v2.0/networks", "network", ["shop-net"]),
        ("network/v2.0/routers", "router", ["shop-<b>router"]),
        ("network/v2.0/security-groups", "security_group", ["shop-a", "shop-b", "shop-c"]),
        ("identity/v3/users", "user", ["shop-owner"]),
        ("identity/v3/projects", "project", ["Shop"]),
    ):
        for name in names:
            reply = harness.call_api(user, "POST", f"/{collection}", {wrapper: {"name": name}})
            assert reply.status == 201
    return user


def search_for(user: ConsoleUser, term: str, **query: str) -> LoadedPage:
    return user.get(f"/console/search?{urlencode({'q': term, **query})}")


def test_search_covers_the_other_resource_types(
    harness: ConsoleHarness, admin: ConsoleUser
) -> None:
    def create(path: str, wrapper: str, **attributes: Any) -> Any:
        reply = harness.call_api(
            admin, "POST", path, {wrapper: attributes} if wrapper else attributes
        )
        assert reply.status < 300, reply
        return reply.body[wrapper] if wrapper else reply.body

    project, name = SECRETS.account.removeprefix("AUTH_"), "blog"
    volume = create(f"/volume/v3/{project}/volumes", "volume", name=name, size=1)
    admin.until("/console/search?q=blog", "available")
    create(f"/volume/v3/{project}/snapshots", "snapshot", name=name, volume_id=volume["id"])
    create("/image/v2/images", "", name=name)
    create("/compute/v2.1/os-keypairs", "keypair", name=name)
    template = {"heat_template_version": "2018-08-31"}
    create(f"/orchestration/v1/{project}/stacks", "", stack_name=name, template=template)
    create("/alarming/v2/alarms", "", name=name, type="event", event_rule={"event_type": "x"})
    assert search_for(admin, name).values(GROUPS) == [
        *("Key pairs", "Volumes", "Volume snapshots", "Images", "Stacks", "Alarms")
    ]
    external = create("/network/v2.0/networks", "network", **{"router:external": True})["id"]
    create(
        "/network/v2.0/subnets", "subnet", network_id=external, cidr="192.0.2.0/24", ip_version=4
    )
    create("/network/v2.0/floatingips", "floatingip", floating_network_id=external)
    assert search_for(admin, "192.0.2.").values(GROUPS) == ["Floating IPs"]


def test_results_are_grouped_and_lead_to_their_pages(admin: ConsoleUser) -> None:
    page = search_for(admin, " SHOP ")
    assert page.values(NOTICES) == []
    assert page.values(GROUPS) == [
        *("Buckets", "Networks", "Routers", "Security groups", "Users", "Projects")
    ]
    for link in page.values("//main//section//tr[1]//a/@href"):
        assert "shop" in admin.get(link).main.lower()
    [router] = page.values("//a[.='shop-<b>router']/@href")
    assert search_for(admin, router.rpartition("/")[2][:8]).values(GROUPS) == ["Routers"]
    assert search_for(admin, "firewall").values("//main//a/@href") == ["/console/security-groups"]
    assert search_for(admin, "quota").values("//main//a/text()") == ["Quotas"]
    for source in SOURCES.values():
        find_route("GET", source.page)


@pytest.mark.usefixtures("admin")
def test_member_finds_nothing_of_other_projects(harness: ConsoleHarness) -> None:
    """The member may not list users, which is no failure."""
    page = search_for(ConsoleUser(harness, "demo", "demo"), "shop")
    assert (page.values(GROUPS), page.values(NOTICES)) == ([], [])
    assert "No results for “shop”" in page.main


def test_matching_ranks_exact_names_and_addresses_first() -> None:
    results = [
        Result("old-db", "1", "a", addresses=("10.0.0.50",)),
        Result("db-2", "2", "b", addresses=("10.0.0.5",)),
        Result("DB", "3", "c", addresses=("110.0.0.5",)),
        Result("web", "db0123456789", "d"),
    ]
    assert [result.page for result in search.matching(results * 2, "db")] == ["c", "b", "a"]
    assert [result.page for result in search.matching(results, "10.0.0.5")] == ["b", "a"]
    assert [result.page for result in search.matching(results, "db0123")] == ["d"]


def test_limits_are_reported(admin: ConsoleUser, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search, "GROUP_ROWS_MAX", 2)
    page = search_for(admin, "shop")
    assert "The first 2 of 3. Show more security groups" in page.main
    assert "shop-c" in search_for(admin, "shop", type="security-groups").main
    monkeypatch.setattr(search, "SCAN_MAX", 0)
    for name in ("shop-a", "shop-b", "shop-c"):
        page = search_for(admin, name, type="security-groups")
        assert page.values("//main//td/a/text()") == [name]
        assert "Security groups : only the first 0 were searched" in page.main


def test_failed_service_is_reported(
    harness: ConsoleHarness, admin: ConsoleUser, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def without_network(request: Request) -> Response:
        if request.path.startswith("/network"):
            return Response(503, [], b'{"message": "Down for maintenance."}')
        return await harness.console_context.apis(request)

    monkeypatch.setattr(
        harness, "console", Console(harness.console_context._replace(apis=without_network))
    )
    page = search_for(admin, "shop")
    assert page.values(GROUPS) == ["Buckets", "Users", "Projects"]
    assert "Routers could not be searched. The network service returned 503: Down for" in page.main


def test_every_page_links_to_an_existing_section(admin: ConsoleUser) -> None:
    for _, pattern in PAGES:
        section = guide_links.section_for(re.sub(r"\{\w+\}", "x", pattern))
        assert section != guide_links.DEFAULT_SECTION, f"add {pattern} to guide_links.SECTIONS"
    for section in (*guide_links.SECTIONS.values(), guide_links.DEFAULT_SECTION):
        assert_resolves(section)
    [link] = admin.get("/console/security-groups").values("//header/a[.='Guide']/@href")
    assert link == "/console/docs/guides/networks.md#security-groups"
    assert admin.get(link).values("//h2[@id='security-groups']/text()") == ["Security groups"]


def test_only_published_files_are_served(admin: ConsoleUser) -> None:
    assert admin.get("/console/docs").path == "/console/docs/index.md"
    assert "heat_template_version" in admin.get("/console/docs/examples/web.yaml").text
    for path in ("../README.md", "%2e%2e/README.md", "..%2fREADME.md", "guides", "index.md%00"):
        assert admin.get(f"/console/docs/{path}").status == 404


def test_markdown_cannot_inject_markup() -> None:
    source = "# A `b`\n\n<script>x</script>\n\n[c](javascript:x)\n\n## D\n## D\n\n|e|\n|-:|\n|1|"
    document = markdown.render(source)
    check_page(document.html)
    page = html.fromstring(document.html)
    assert page.xpath("//script | //a") == []
    assert (document.title, page.xpath("//@id")) == ("A b", ["a-b", "d", "d-1"])
    assert page.xpath("//td/@class") == ["n"]


def test_no_document_links_above_the_published_directory() -> None:
    """Such a link works in the repository, but not in the console."""
    assert not [
        name
        for name, path in published_files().items()
        if name.endswith(".md") and "](" + "../" * (name.count("/") + 1) in path.read_text()
    ]
