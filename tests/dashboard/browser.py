"""Debian's Chromium, driven by Playwright, and what no page may make it do."""

from __future__ import annotations

import contextlib
import importlib
import shutil
import site
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.support import tool_install
from tests.support.running_cloud import RunningCloud

PACKAGES = ("playwright==1.66.1", "axe-playwright-python==0.1.8")
VIOLATIONS = """addEventListener("securitypolicyviolation", (event) =>
    console.error(`Content Security Policy: ${event.violatedDirective} ${event.blockedURI}`))"""


@contextlib.contextmanager
def started() -> Iterator[Any]:
    """A browser without a window; what is missing for it is installed."""
    tool_install.debian(lambda: set() if shutil.which("chromium") else {"chromium"})
    commands = tool_install.environment(Path("/var/tmp/ringstack-tests-browser"), *PACKAGES)
    for directory in commands.parent.glob("lib/python*/site-packages"):
        site.addsitedir(str(directory))
    with importlib.import_module("playwright.sync_api").sync_playwright() as playwright:
        found = playwright.chromium.launch(
            executable_path=shutil.which("chromium"), args=["--no-sandbox"]
        )
        yield found
        found.close()


def site_of(cloud: RunningCloud) -> str:
    """The console's origin."""
    return cloud.env["OS_AUTH_URL"].removesuffix("/identity/v3")


def watch(context: Any, cloud: RunningCloud) -> list[str]:
    """A list that gets each dialog, failing script, violation of the policy, and request to another origin than the cloud's two."""
    found: list[str] = []
    own = f"{site_of(cloud)}/", f"{cloud.env['AWS_ENDPOINT_URL']}/", "data:"

    def dialog(shown: Any) -> None:
        found.append(f"dialog: {shown.message}")
        shown.dismiss()

    context.add_init_script(VIOLATIONS)
    context.on("dialog", dialog)
    context.on("weberror", lambda told: found.append(f"script: {told.error}"))
    context.on(
        "console", lambda told: found.extend([told.text] * ("Content Security" in told.text))
    )
    context.on("request", lambda sent: found.extend([sent.url] * (not sent.url.startswith(own))))
    return found


def logged_in(context: Any, cloud: RunningCloud) -> Any:
    """A new tab, in which the cloud's owner has logged in."""
    page = context.new_page()
    page.goto(f"{site_of(cloud)}/console")
    page.get_by_label("Name").fill("admin")
    page.get_by_label("Password").fill(cloud.env["OS_PASSWORD"])
    page.keyboard.press("Enter")
    page.wait_for_url("**/console/overview")
    return page
