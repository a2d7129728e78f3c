"""Debian's Chromium, driven by Playwright, and detection of page misbehaviour."""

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
# The Debian package and its command. Full Chromium also renders its own toolbar for each window.
BROWSER = "chromium-headless-shell"
TIMEOUT_MS = 180_000  # Only a backstop: tests wait for elements, never for a time.
CSP_VIOLATION_SCRIPT = """addEventListener("securitypolicyviolation", (event) =>
    console.error(`Content Security Policy: ${event.violatedDirective} ${event.blockedURI}`))"""


@contextlib.contextmanager
def launch() -> Iterator[Any]:
    """Start a headless browser, installing any missing dependencies."""
    tool_install.debian(lambda: set() if shutil.which(BROWSER) else {BROWSER})
    commands = tool_install.environment(Path("/var/tmp/ringstack-tests-browser"), *PACKAGES)
    for directory in commands.parent.glob("lib/python*/site-packages"):
        site.addsitedir(str(directory))
    with importlib.import_module("playwright.sync_api").sync_playwright() as playwright:
        chromium = playwright.chromium.launch(
            executable_path=shutil.which(BROWSER), args=["--no-sandbox"]
        )
        yield chromium
        chromium.close()


def origin_of(cloud: RunningCloud) -> str:
    """Return the console's origin."""
    return cloud.env["OS_AUTH_URL"].removesuffix("/identity/v3")


def watch_problems(context: Any, cloud: RunningCloud) -> list[str]:
    """Return a list that collects page problems as they occur.

    These are dialogs, script errors, CSP violations and requests outside the cloud's two origins.
    """
    problems: list[str] = []
    allowed_origins = f"{origin_of(cloud)}/", f"{cloud.env['AWS_ENDPOINT_URL']}/", "data:"

    def dialog(popup: Any) -> None:
        problems.append(f"dialog: {popup.message}")
        popup.dismiss()

    context.add_init_script(CSP_VIOLATION_SCRIPT)
    context.on("dialog", dialog)
    context.on("weberror", lambda event: problems.append(f"script: {event.error}"))
    context.on(
        "console",
        lambda message: problems.extend([message.text] * ("Content Security" in message.text)),
    )
    context.on(
        "request",
        lambda sent: problems.extend([sent.url] * (not sent.url.startswith(allowed_origins))),
    )
    return problems


def log_in(context: Any, cloud: RunningCloud, timeout_ms: int = TIMEOUT_MS) -> Any:
    """Open a new tab and log in as the cloud's administrator."""
    context.set_default_timeout(timeout_ms)
    page = context.new_page()
    page.goto(f"{origin_of(cloud)}/console")
    page.get_by_label("User name").fill("admin")
    page.get_by_label("Password").fill(cloud.env["OS_PASSWORD"])
    page.keyboard.press("Enter")
    page.wait_for_url("**/console/overview")
    return page
