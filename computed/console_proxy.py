"""Browser proxy for the VNC and serial consoles of servers on any host.

The proxy is served at the same address as the APIs. `GET /screen/vnc_lite.html` returns a noVNC
page. A WebSocket at `/screen/vnc?token=…` or `/screen/serial?token=…` is connected to the guest
that the token was issued for. The connection lasts as long as the login that requested the token
remains valid.

Browsers must connect from a page of the same origin (CVE-2015-0259). noVNC files are served only
from its directory, and paths cannot escape it (CVE-2021-3654).
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import msgspec

from computed.db import consoles
from computed.remote import ConsoleConnection
from computed.service import Service
from core.auth.identity import Identity
from core.errors import NotFound, Refused, RingstackError
from core.http import websocket
from core.http.message import Request, Response
from core.http.websocket import WebSocket

log = logging.getLogger("ringstack.console")

# Debian's package, or only its JavaScript as installed by `make setup`.
NOVNC_DIRS = (Path("/usr/share/novnc"), Path("/usr/local/share/ringstack/novnc"))
PAGE_FILES = {
    "console.js": Path(__file__).with_name("console.js"),
    **dict.fromkeys(
        ("vnc_auto.html", "vnc_lite.html", "vnc.html"), Path(__file__).with_name("console.html")
    ),
}
CONTENT_TYPES = {
    ".js": "text/javascript",
    ".css": "text/css",
    ".svg": "image/svg+xml",
    ".html": "text/html; charset=utf-8",
}
CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src "
    "'self' data:; connect-src 'self' ws: wss:; base-uri 'none'; frame-ancestors 'self'"
)
CONNECTIONS_PER_TOKEN_MAX = (
    4  # Connections per token: the page, its reconnect attempt and an observer.
)
REVOCATION_POLL_S = 2.0  # Interval between checks for a revoked login.

IsRevoked = Callable[[Identity], bool]


class ConsoleProxy:
    """Handler for all requests below `consoles.PATH`.

    The `is_revoked` callback returns True if a login is no longer valid.
    """

    def __init__(
        self, service: Service, is_revoked: IsRevoked, *, poll_s: float = REVOCATION_POLL_S
    ) -> None:
        self._service = service
        self._is_revoked, self._poll_s = is_revoked, poll_s
        self._connection_counts: Counter[str] = Counter()  # Open connections per token.

    async def handle(self, request: Request) -> Response:
        """Serve a static file or upgrade the request to a WebSocket."""
        path = request.path.removeprefix(consoles.PATH).removeprefix("/")
        try:
            if not websocket.is_offered(request):
                return _response(200, *read_static_file(path))
            if is_same_origin(request):
                relay = partial(self._relay, path, token_of(request))
                return websocket.WebSocketUpgrade(relay, "binary")
        except NotFound as error:
            return _response(404, "text/plain", error.message.encode())
        return _response(403, "text/plain", b"cross-origin console connections are not allowed")

    async def _relay(self, kind: str, token: str, client: WebSocket) -> None:
        """Relay data between a client and a guest console until either side disconnects."""
        if self._connection_counts[token] >= CONNECTIONS_PER_TOKEN_MAX:
            await client.close(websocket.TRY_AGAIN_LATER, "the console has too many connections")
            return
        self._connection_counts[token] += 1
        try:
            row = await consoles.get_by_token(self._service, token)
            if row is None or row["kind"] != kind:
                raise NotFound("NoConsole", "the token is not valid for this console")
            identity = msgspec.convert(row["identity"], Identity)
            self._check_not_revoked(identity)
            daemons = self._service.agents
            async with daemons.console(row["host"], row["server_id"], kind) as console:
                await _run_until_first_completes(
                    _relay_output(client, console),
                    _relay_input(client, console),
                    self._watch_revocation(identity),
                )
        except RingstackError as error:
            log.info("console closed: %s", error.message)
            await client.close(websocket.REFUSED, "the console for this token is not available")
        finally:
            self._connection_counts[token] -= 1
            self._connection_counts += Counter()  # Drop tokens whose count is zero.

    def _check_not_revoked(self, identity: Identity) -> None:
        """Raise Refused if the login that opened the console has been revoked."""
        if self._is_revoked(identity):
            raise Refused("Revoked", "the login that opened the console was revoked")

    async def _watch_revocation(self, identity: Identity) -> None:
        while True:
            await asyncio.sleep(self._poll_s)
            self._check_not_revoked(identity)


async def _relay_output(client: WebSocket, console: ConsoleConnection) -> None:
    while True:
        if data := await console.read():
            await client.send(data)


async def _relay_input(client: WebSocket, console: ConsoleConnection) -> None:
    async for data in client:
        await console.write(data)


async def _run_until_first_completes(*coroutines: Coroutine[None, None, None]) -> None:
    """Run coroutines concurrently until one finishes, and propagate its exception."""
    tasks = [asyncio.create_task(coroutine) for coroutine in coroutines]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for finished in done:
            finished.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def is_same_origin(request: Request) -> bool:
    """Return True if the `Origin` header matches this host and port, or is absent.

    Non-browser clients send no `Origin`.

    The port matters because the object store serves tenant content on another port of the same
    host.
    """
    origin = request.header("origin")
    if origin is None:
        return True
    try:
        return urlsplit(origin).netloc.lower() == (request.header("host") or "").lower() != ""
    except ValueError:
        return False


def token_of(request: Request) -> str:
    """Return the console token in the query string, or an empty string."""
    return parse_qs(request.query).get("token", [""])[0]


def read_static_file(path: str) -> tuple[str, bytes]:
    """Return the content type and bytes of the console page or of a noVNC file.

    Raises:
        NotFound: The path does not name a file that may be served.
    """
    if path in PAGE_FILES:
        return CONTENT_TYPES[PAGE_FILES[path].suffix], PAGE_FILES[path].read_bytes()
    parts = [part for part in path.split("/") if part]
    content_type = CONTENT_TYPES.get(Path(path).suffix)
    if content_type is None or not parts or any(part.startswith(".") for part in parts):
        raise NotFound("NoPage", "there is no such page")
    for root in NOVNC_DIRS:
        file_path = root.joinpath(*parts)
        if file_path.is_file() and file_path.resolve().is_relative_to(root.resolve()):
            return content_type, file_path.read_bytes()
    raise NotFound("NoPage", "there is no such page")


def _response(status: int, content_type: str, body: bytes) -> Response:
    headers = [
        ("Content-Type", content_type),
        ("Content-Security-Policy", CONTENT_SECURITY_POLICY),
        ("X-Content-Type-Options", "nosniff"),
        ("Referrer-Policy", "no-referrer"),
        ("Cache-Control", "no-store"),
    ]
    return Response(status, headers, body)
