"""Checks of the console's text, links and menu."""

from __future__ import annotations

import time
from collections.abc import Callable

from ringstack.dashboard.pages.documentation import load_document, published_files
from tests.dashboard.console_client import LoadedPage
from tests.support import load_clock
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

TIMEOUT_S = 120.0
MENU_XPATH = "//nav[@id='places']//li/a/text()"


def wait_for_text(fetch: Callable[[], LoadedPage], text: str) -> LoadedPage:
    """Fetch a page repeatedly until it contains `text`, and return it."""
    deadline = load_clock.now_s() + TIMEOUT_S
    while text not in (page := fetch()).main:
        assert load_clock.now_s() < deadline, page.main
        time.sleep(0.1)
    return page


def get_service_ids(harness: ConsoleHarness, admin: ConsoleUser, *kinds: str) -> list[str]:
    services = harness.call_api(admin, "GET", "/identity/v3/services").body["services"]
    return [service["id"] for service in services if service["type"] in kinds]


def disable_services(harness: ConsoleHarness, admin: ConsoleUser, *kinds: str) -> None:
    for service_id in get_service_ids(harness, admin, *kinds):
        body = {"service": {"enabled": False}}
        assert (
            harness.call_api(admin, "PATCH", f"/identity/v3/services/{service_id}", body).status
            == 200
        )


def assert_resolves(link: str) -> None:
    name, _, anchor = link.partition("#")
    assert name in published_files(), link
    assert not anchor or f' id="{anchor}"' in load_document(published_files()[name]).html, link
