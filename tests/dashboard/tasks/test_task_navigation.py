"""Browser tests of the top bar, the search, the guide and session renewal."""

from __future__ import annotations

from typing import Any
from urllib.parse import urljoin

import pytest

from core.auth.renewal_key import HEADER
from ringstack.dashboard.cookies import REFRESH_COOKIE
from ringstack.dashboard.pages.documentation import published_files
from tests.dashboard import browser
from tests.dashboard.cloud_resources import CloudResources
from tests.dashboard.console_client import ConsoleClient
from tests.dashboard.page_checks import assert_resolves
from tests.support.running_cloud import RunningCloud
from tests.support.services.console_harness import check_page

pytestmark = [pytest.mark.slow, pytest.mark.long]


def test_search_by_keyboard_finds_a_router_by_address(page: Any, resources: CloudResources) -> None:
    gateway = {"network_id": resources.id_of("network", "public")}
    router_id = resources.create("router", "router", name="sought", external_gateway_info=gateway)
    path = f"/network/v2.0/routers/{router_id}"
    router = resources.api_request("GET", path)["router"]
    page.keyboard.press("/")
    page.keyboard.type(router["external_gateway_info"]["external_fixed_ips"][0]["ip_address"])
    page.keyboard.press("Enter")
    page.get_by_role("link", name="sought").click()
    page.wait_for_url(f"**/router/{router_id}")
    page.get_by_role("link", name="All users").click()
    page.wait_for_url("**/console/users")
    page.keyboard.press("f")
    assert page.evaluate("document.activeElement.ariaLabel") == "Filter by name"
    resources.api_request("DELETE", path)


def test_search_finds_a_server_by_name_and_id(page: Any, resources: CloudResources) -> None:
    """The flavor is too large for any host, so no guest starts."""
    flavor = resources.create("flavor", "flavor", name="sought", ram=40_000, vcpus=1, disk=1)
    server_id = resources.create(
        "server",
        "server",
        name="sought-server",
        flavorRef=flavor,
        imageRef=resources.id_of("image", "guest"),
        networks=[{"uuid": resources.id_of("network", "private")}],
    )
    for term in ("SOUGHT-s", server_id):
        page.get_by_label("Search resources").fill(term)
        with page.expect_navigation():
            page.keyboard.press("Enter")
        page.get_by_role("link", name="sought-server").click()
        page.wait_for_url(f"**/server/{server_id}")
    resources.api_request("DELETE", f"/compute/v2.1/servers/{server_id}")
    resources.api_request("DELETE", f"/compute/v2.1/flavors/{flavor}")


def test_guide_opens_at_the_section_of_the_page(page: Any) -> None:
    with page.context.expect_page() as opened:
        page.get_by_role("link", name="Guide").click()
    guide = opened.value
    guide.wait_for_url("**/console.md#overview")
    assert guide.locator(":target").text_content() == "Overview"
    assert guide.evaluate("[...document.images].every((image) => image.naturalWidth > 0)")


def test_every_document_renders_with_working_links(admin: ConsoleClient) -> None:
    for name in (name for name in published_files() if name.endswith(".md")):
        page = admin.get(f"/console/docs/{name}")
        assert (page.status, "&lt;!--" in page.text) == (200, False), name
        ids = page.values("//@id")
        assert [value for value in ids if ids.count(value) > 1] == [], name
        check_page(page.text)
        for link in page.values("//article//a/@href | //article//img/@src"):
            if not link.startswith(("https://", "http://", "/console/")):
                assert_resolves(urljoin(name, link))


def test_top_bar_works_on_a_phone_without_scripts(chromium: Any, cloud: RunningCloud) -> None:
    viewport = {"width": 375, "height": 700}
    with chromium.new_context(java_script_enabled=False, viewport=viewport) as context:
        page = browser.log_in(context, cloud)
        page.get_by_label("Project", exact=True).select_option(label="demo")
        with page.expect_navigation():
            page.get_by_role("button", name="Switch").click()
        page.get_by_label("Search resources").fill("quota")
        page.keyboard.press("Enter")
        page.get_by_text("In project demo.").wait_for()
        [token] = (cookie for cookie in context.cookies() if "token" in cookie["name"])
        page.get_by_role("button", name="User menu").click()
        page.get_by_role("button", name="Log out").click()
        page.wait_for_url("**/console/login")
    replayed = ConsoleClient(cloud).get("/console/keys", Cookie=f"{token['name']}={token['value']}")
    assert replayed.path == "/console/login"


def test_typing_and_upload_progress_keep_the_session_alive(page: Any) -> None:
    """Only the browser's clock advances. tests/dashboard/test_session_renewal.py has the rest."""
    page.clock.install()
    page.get_by_role("link", name="Security groups").click()
    page.wait_for_url("**/console/security-groups")
    requested_urls: list[str] = []
    page.on("request", lambda request: requested_urls.append(request.url))
    page.get_by_label("Group name").fill("not due")
    page.clock.fast_forward("10:00")
    assert requested_urls == []
    with page.expect_response("**/console/keep-alive") as typed:
        page.get_by_label("Group name").press("x")
    page.clock.fast_forward("10:00")
    with page.expect_response("**/console/keep-alive") as uploading:
        page.evaluate("document.getElementById('work').textContent = 'Uploading: 1 of 2 stored'")
    assert (typed.value.status, uploading.value.status) == (200, 200)
    with page.expect_navigation() as reloaded:
        page.evaluate("setTimeout(reloadInBackground)")
    assert REFRESH_COOKIE in reloaded.value.request.header_value("cookie")


def test_login_link_of_the_cli_is_renewable(
    chromium: Any, cloud: RunningCloud, resources: CloudResources
) -> None:
    with chromium.new_context() as context:
        page = context.new_page()
        page.goto(cloud.command("console").strip())
        page.get_by_role("button", name="Continue").click()
        page.wait_for_url("**/console/overview")
        values = {cookie["name"].split("-")[1]: cookie["value"] for cookie in context.cookies()}
        renewal = {"id": values["token"], "key": values["renewal"]}
        identity = {"methods": ["renewal"], "renewal": renewal}
        auth = {"identity": identity, "scope": {"project": {"id": resources.own}}}
        url = f"{cloud.env['OS_AUTH_URL']}/auth/tokens"
        response = context.request.post(url, data={"auth": auth})
        assert (response.status, HEADER in response.headers) == (201, True)
        assert "admin" in {role["name"] for role in response.json()["token"]["roles"]}
