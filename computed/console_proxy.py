"""Consoles of guests for browsers, at the address of the APIs: the screen and the serial line of a server, wherever it runs.

`GET /screen/vnc_lite.html` is a page with noVNC; a WebSocket at `/screen/vnc?token=…` (or `/screen/serial?token=…`) is joined to the
machine that the token was made for, as long as the log-in holds that asked for it. A browser must come from our own page, not from another's (CVE-2015-0259).
Files are served from noVNC's own directory alone, and paths never lead out of it (CVE-2021-3654).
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
from computed.remote import ConsoleLine
from computed.service import Service
from core.auth.identity import Identity
from core.errors import NotFound, Refused, RingstackError
from core.http import websocket
from core.http.message import Request, Response
from core.http.websocket import WebSocket

log = logging.getLogger("ringstack.console")

# Debian's package, or its JavaScript alone as `make setup` puts it there
NOVNC = (Path("/usr/share/novnc"), Path("/usr/local/share/ringstack/novnc"))
OWN = {
    "console.js": Path(__file__).with_name("console.js"),
    **dict.fromkeys(
        ("vnc_auto.html", "vnc_lite.html", "vnc.html"), Path(__file__).with_name("console.html")
    ),
}
KINDS = {
    ".js": "text/javascript",
    ".css": "text/css",
    ".svg": "image/svg+xml",
    ".html": "text/html; charset=utf-8",
}
POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; "
    "connect-src 'self' ws: wss:; base-uri 'none'; frame-ancestors 'self'"
)
JOINED_MAX = 4  # by one token: the page, its next try, and somebody who looks on
LOOK_S = 2.0  # between two looks at whether somebody still may

IsRevoked = Callable[[Identity], bool]


class ConsoleProxy:
    """Answers all requests below `consoles.PATH`. `is_revoked`: whether a log-in does not count any more."""

    def __init__(self, service: Service, is_revoked: IsRevoked, *, look_s: float = LOOK_S) -> None:
        self._service = service
        self._is_revoked, self._look_s = is_revoked, look_s
        self._joined: Counter[str] = Counter()  # by token

    async def handle(self, request: Request) -> Response:
        """A page's file, or a WebSocket."""
        path = request.path.removeprefix(consoles.PATH).removeprefix("/")
        try:
            if not websocket.is_offered(request):
                return _answer(200, *file_of(path))
            if is_own_page(request):
                talk = partial(self._join, path, token_of(request))
                return websocket.WebSocketUpgrade(talk, "binary")
        except NotFound as error:
            return _answer(404, "text/plain", error.message.encode())
        return _answer(403, "text/plain", b"another site's page opens no console")

    async def _join(self, kind: str, token: str, client: WebSocket) -> None:
        """Join a client to a machine until one of both goes."""
        if self._joined[token] >= JOINED_MAX:
            await client.close(websocket.LATER, "the console is open too often")
            return
        self._joined[token] += 1
        try:
            row = await consoles.entry_of(self._service, token)
            if row is None or row["kind"] != kind:
                raise NotFound("NoConsole", "the token opens no such console")
            identity = msgspec.convert(row["identity"], Identity)
            self._check(identity)
            daemons = self._service.daemons
            async with daemons.console(row["host"], row["server_id"], kind) as line:
                await _until_one_ends(
                    _show(client, line), _tell(client, line), self._watch(identity)
                )
        except RingstackError as error:
            log.info("a console ends: %s", error.message)
            await client.close(websocket.REFUSED, "the token opens no console now")
        finally:
            self._joined[token] -= 1
            self._joined += Counter()  # forgets tokens that nobody uses

    def _check(self, identity: Identity) -> None:
        """Raise Refused when somebody has lost what he opened a console with."""
        if self._is_revoked(identity):
            raise Refused("Revoked", "whoever opened it may not any more")

    async def _watch(self, identity: Identity) -> None:
        while True:
            await asyncio.sleep(self._look_s)
            self._check(identity)


async def _show(client: WebSocket, line: ConsoleLine) -> None:
    while True:
        if data := await line.read():
            await client.send(data)


async def _tell(client: WebSocket, line: ConsoleLine) -> None:
    async for data in client:
        await line.write(data)


async def _until_one_ends(*several: Coroutine[None, None, None]) -> None:
    """Do all at once until one has ended. Raises what that one raises."""
    tasks = [asyncio.create_task(one) for one in several]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for one in done:
            one.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def is_own_page(request: Request) -> bool:
    """The page that opens a WebSocket is of this address, port included; none is told by clients that are no browsers.

    The object store serves what tenants write on another port of the same host.
    """
    origin = request.header("origin")
    if origin is None:
        return True
    try:
        return urlsplit(origin).netloc.lower() == (request.header("host") or "").lower() != ""
    except ValueError:
        return False


def token_of(request: Request) -> str:
    """The token that a request names; empty when none."""
    return parse_qs(request.query).get("token", [""])[0]


def file_of(path: str) -> tuple[str, bytes]:
    """Type and contents of our page, or of one of noVNC's files. Raises NotFound."""
    if path in OWN:
        return KINDS[OWN[path].suffix], OWN[path].read_bytes()
    parts = [part for part in path.split("/") if part]
    kind = KINDS.get(Path(path).suffix)
    if kind is None or not parts or any(part.startswith(".") for part in parts):
        raise NotFound("NoPage", "there is no such page")
    for root in NOVNC:
        found = root.joinpath(*parts)
        if found.is_file() and found.resolve().is_relative_to(root.resolve()):
            return kind, found.read_bytes()
    raise NotFound("NoPage", "there is no such page")


def _answer(status: int, kind: str, body: bytes) -> Response:
    headers = [
        ("Content-Type", kind),
        ("Content-Security-Policy", POLICY),
        ("X-Content-Type-Options", "nosniff"),
        ("Referrer-Policy", "no-referrer"),
        ("Cache-Control", "no-store"),
    ]
    return Response(status, headers, body)
