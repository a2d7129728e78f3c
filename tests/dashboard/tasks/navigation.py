"""Browser actions and layout checks that the console tasks share."""

from __future__ import annotations

import importlib
import os
from typing import Any

COMPUTE = "/compute/v2.1"
LATEST = {"OpenStack-API-Version": "compute 2.79"}


def press(page: Any, *names: str) -> None:
    """Press buttons in order. Each must load a page without an error."""
    for name in names:
        with page.expect_navigation() as navigation:
            page.get_by_role("button", name=name, exact=True).click()
        assert navigation.value.ok, page.get_by_role("main").inner_text()


def open_tab(page: Any, name: str) -> None:
    """Open a tab of the server's page."""
    with page.expect_navigation():
        page.get_by_label("This server").get_by_role("link", name=name).click()


def check_layout(page: Any, name: str) -> None:
    """Check the page for overflow and axe violations, on a phone and on a desktop."""
    axe = importlib.import_module("axe_playwright_python.sync_playwright").Axe()
    for width, scheme in ((375, "dark"), (1280, "light")):
        page.set_viewport_size({"width": width, "height": 800})
        page.emulate_media(color_scheme=scheme)
        if pictures := os.environ.get("RINGSTACK_PICTURES"):
            page.screenshot(path=f"{pictures}/{name}-{width}-{scheme}.png", full_page=True)
        assert page.evaluate("document.documentElement.scrollWidth - innerWidth") == 0, name
    assert [violation["id"] for violation in axe.run(page).response["violations"]] == [], name
