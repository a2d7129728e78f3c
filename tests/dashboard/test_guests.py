"""Console tests of a server's whole lifecycle, with real guests."""

from __future__ import annotations

import importlib
import os
from typing import Any

import pytest

from tests.dashboard import browser
from tests.dashboard.browser_setup import VIEWPORTS
from tests.dashboard.console_client import ConsoleClient
from tests.dashboard.page_checks import wait_for_text
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]
EXPECTED_LINES = {  # Guest output, and the terminal lines that it produces.
    "abc\rx\r\n\ty\b\bz": ["xbc", "       zy"],
    "abcd\x1b[2D\x1b[K": ["ab"],
    "abcd\b\b\x1b[1K": ["   d"],
    "abcd\x1b[2K\rx": ["x"],
    "abcd\x1b[2G\x1b[P\x1b[2@x\x1b[2Cy": ["ax cy"],
    "a\x1b[?25l\x1b[6n\x1b(B\x1b7\x1bPq\x1b\\\0\x07\x9bb": ["ab"],
    "\x1b]0;without an end\nseen": ["", "seen"],
    "\x1b[999999999Cxy": [" " * 999 + "x", "y"],
}
RENDER_LINES_SCRIPT = """async (several) => {
    const { Terminal } = await import(document.querySelector("script[type=module]").src);
    return several.map((text) => {
        const terminal = new Terminal();
        for (const one of text) terminal.write(one);
        return [...terminal.ended, terminal.line.join("")];
    });
}"""


def check_terminal_input(page: Any) -> None:
    """Test line editing, history, interrupt, completion and paste in the terminal.

    Markup must stay text, and keyboard focus must be able to leave.
    """
    keys, terminal = page.keyboard, page.get_by_role("log")

    def run(line: str, expected: str) -> None:
        keys.type(line)
        keys.press("Enter")
        terminal.filter(has_text=expected).wait_for()

    page.get_by_text("Connected", exact=True).wait_for()
    terminal.filter(has_text="login:").wait_for()
    keys.type("echo $((6 * 8x))")
    for key in ("ArrowLeft", "ArrowLeft", "Backspace", "Backspace"):
        keys.press(key)
    run("7", "echo $((6 * 7)) 42")
    keys.press("ArrowUp")
    run(" again", "42 again")
    run("echo $((1 + 1))nd; sleep 999", "2nd")
    keys.press("Control+c")
    keys.type("hostn\t")
    run("| tr a-z A-Z", "WEB")
    paste = r"printf '\33[31m\74img src=x onerror=alert(1)> é\33]0;title\7\33[0m!\n'"
    page.evaluate("text => navigator.clipboard.writeText(text)", paste)
    keys.press("Control+v")
    run("", "<img src=x onerror=alert(1)> é!")
    assert terminal.locator("img").count() == 0
    for key_sequence in (["Shift+Tab"], ["Escape", "Tab"]):
        terminal.click()
        assert page.evaluate("document.activeElement.tagName") == "TEXTAREA"
        for key in key_sequence:
            keys.press(key)
        assert page.evaluate("document.activeElement.tagName") != "TEXTAREA"


def check_layout(page: Any) -> None:
    """Check for overflow and axe violations in both themes and at three widths."""
    axe = importlib.import_module("axe_playwright_python.sync_playwright").Axe()
    for width, scheme in VIEWPORTS:
        page.set_viewport_size({"width": width, "height": 900})
        page.emulate_media(color_scheme=scheme)
        if pictures := os.environ.get("RINGSTACK_PICTURES"):
            page.screenshot(path=f"{pictures}/serial-{width}-{scheme}.png")
        assert page.evaluate("document.documentElement.scrollWidth - innerWidth") == 0
        assert [violation["id"] for violation in axe.run(page).response["violations"]] == []


def check_serial_console(
    chromium: Any, cloud: RunningCloud, client: ConsoleClient, server_path: str
) -> None:
    """Exercise the serial console, and then stop the server."""
    with chromium.new_context(permissions=["clipboard-read", "clipboard-write"]) as context:
        problems = browser.watch_problems(context, cloud)
        page = browser.log_in(context, cloud)
        page.goto(browser.origin_of(cloud) + server_path)
        page.get_by_role("link", name="Serial console").click()
        check_terminal_input(page)
        check_layout(page)
        lines = page.evaluate(RENDER_LINES_SCRIPT, list(EXPECTED_LINES))
        assert dict(zip(EXPECTED_LINES, lines, strict=True)) == EXPECTED_LINES
        page.reload()
        page.get_by_text("Connected", exact=True).wait_for()
        page.keyboard.type("\nseq 2500; echo $((1 + 2))rd\n")
        terminal = page.get_by_role("log").filter(has_text="2500 3rd")
        assert terminal.text_content().count("\n") == 2000
        client.post(f"{server_path}/stop", sure="yes")
        page.get_by_text("Disconnected").wait_for()
        wait_for_text(lambda: client.get(server_path), "Stopped")
        page.get_by_role("link", name="Reconnect").click()
        page.get_by_text("Current state: stopped").wait_for()
    assert problems == []


def test_server_lifecycle_through_console(guests: RunningCloud, chromium: Any) -> None:
    """Covers create, floating IP, screen, serial console, volumes, power and delete."""
    client = ConsoleClient(guests)
    client.log_in("admin", guests.env["OS_PASSWORD"])
    form = client.get("/console/servers/new")
    fields = {
        name: form.values(f"//select[@name='{name}']/option[text()='{text}']/@value")[0]
        for name, text in {"image": "guest", "network": "private"}.items()
    }
    fields["flavor"] = form.values("//option[starts-with(text(), 'tiny')]/@value")[0]
    fields["outside"] = form.values("//select[@name='outside']/option/@value")[1]
    server_path = client.post("/console/servers", name="web", **fields).path
    running = wait_for_text(lambda: client.get(server_path), "Running")
    assert "172.24." in running.main
    assert "Associate floating IP" not in running.main
    assert "console.js" in client.get(f"{server_path}/screen").text
    image = client.post(f"{server_path}/image", name="web as it is").path
    assert "Create server" in wait_for_text(lambda: client.get(image), "Active").main
    client.post("/console/volumes", name="data", size="1")
    page = wait_for_text(lambda: client.get("/console/volumes"), "data available")
    [data] = page.values("//tr[contains(., 'data')]//input[@name='volume']/@value")
    server = server_path.rpartition("/")[2]
    client.post(f"/console/volume/{data}/attach", server=server)
    wait_for_text(lambda: client.get("/console/volumes"), "data in-use")
    client.post(f"/console/volume/{data}/detach", server=server, sure="yes")
    wait_for_text(lambda: client.get("/console/volumes"), "data available")
    check_serial_console(chromium, guests, client, server_path)
    client.post(f"{server_path}/start")
    wait_for_text(lambda: client.get(server_path), "Running")
    client.post("/console/servers/delete", server=[server], sure="yes")
    wait_for_text(lambda: client.get("/console/servers"), "No servers")
