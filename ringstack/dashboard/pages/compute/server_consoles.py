"""A server's VNC console, serial console and console log."""

from __future__ import annotations

import asyncio
import re
from urllib.parse import urlencode

from core.errors import RingstackError
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.compute import servers
from ringstack.dashboard.pages.compute.server_detail import show_tab
from ringstack.dashboard.request_context import PageRequest

LOG_LINES = 200  # Console log lines on the log tab.
SERIAL_LINES = 25  # Console log lines that a serial console starts with.
LOG_CHARS = 20_000  # Limit on those lines, because a server may write without newlines.
# ECMA-48 escape sequences, title sequences and control characters other than tab and newline.
CONTROL_SEQUENCES = re.compile(
    r"\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)?"
    r"|\x1b[ -/]*[0-~]?|[\0-\x08\x0b-\x1f\x7f]"
)


async def _log_tail(context: PageRequest, line_count: int) -> str:
    """Return the end of a server's console log, or the error message on failure."""
    try:
        body = await servers.run_action(context, {"os-getConsoleOutput": {"length": line_count}})
    except RingstackError as error:
        return error.message
    return CONTROL_SEQUENCES.sub("", body["output"][-LOG_CHARS:])


async def _console_url(context: PageRequest, protocol: str, kind: str) -> str:
    body = {"remote_console": {"protocol": protocol, "type": kind}}
    path = f"{servers.server_path(context.path_params['server'])}/remote-consoles"
    return str((await servers.call_api(context, "POST", path, body))["remote_console"]["url"])


async def log(context: PageRequest) -> Response:
    """Render the end of a server's console log."""
    server = await servers.get_server(context)
    text = await _log_tail(context, LOG_LINES) if server["hostId"] else ""
    return await show_tab(context, "server-log.html", server, "", log=text, line_count=LOG_LINES)


async def vnc_console(context: PageRequest) -> Response:
    """Redirect to the VNC console. The URL fragment gives that page its title and back link."""
    server, url = await asyncio.gather(
        servers.get_server(context), _console_url(context, "vnc", "novnc")
    )
    fragment = urlencode({"title": server["name"], "back": servers.server_url(server["id"])})
    return login.redirect(f"{url}#{fragment}")


async def serial(context: PageRequest) -> Response:
    """Render a serial console that starts with the end of the console log."""
    server = await servers.get_server(context)
    console_url = text = ""
    if server["status"] in {"ACTIVE", "MIGRATING", "VERIFY_RESIZE"}:
        console_url, text = await asyncio.gather(
            _console_url(context, "serial", "serial"), _log_tail(context, SERIAL_LINES)
        )
    return await show_tab(context, "serial.html", server, "", line=console_url, log=text)
