"""The HTTP server of a test cloud's control API.

It handles one request at a time without threads or an event loop, because a reset forks daemons.
"""

from __future__ import annotations

import contextlib
import hmac
import io
import shutil
import signal
import socket
import tempfile
from collections.abc import Callable, Mapping
from http.server import BaseHTTPRequestHandler
from typing import IO, Any, NamedTuple

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import NotFound, Refused, Unavailable
from core.limits import MIB

TIMEOUT_S = 10


class ControlRequest(NamedTuple):
    """An authenticated request. `target` includes the query string."""

    method: str
    target: str
    body: IO[bytes]


# A handler returns an open ZIP file, or a value to encode as JSON.
Routes = Mapping[str, Callable[[ControlRequest], Any]]


def serve_connection(listener: socket.socket, token: str, routes: Routes) -> None:
    """Accept a connection and handle its request. `routes` has keys such as `POST /reset`."""
    connection, _ = listener.accept()

    def disconnect(*_: object) -> None:
        signal.alarm(0)
        with contextlib.suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)  # Daemons may have inherited the socket.

    signal.signal(signal.SIGALRM, disconnect)
    signal.alarm(TIMEOUT_S)  # The client must authenticate within this time.
    with connection:
        with contextlib.suppress(ConnectionError):
            _Handler(connection, token, routes)
        disconnect()


class _Handler(BaseHTTPRequestHandler):
    timeout = TIMEOUT_S

    def __init__(self, connection: socket.socket, token: str, routes: Routes) -> None:
        self._authorization, self._routes = f"Bearer {token}".encode(), routes
        no_server: Any = None
        super().__init__(connection, ("", 0), no_server)

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002
        """Log nothing, because the client receives every error."""

    def _handle(self) -> None:
        if not hmac.compare_digest(
            self.headers.get("Authorization", "").encode(), self._authorization
        ):
            self._respond(401, {"error": "send the control token as `Authorization: Bearer TOKEN`"})
            return
        signal.alarm(0)
        try:
            route = self._routes.get(f"{self.command} {self.path.partition('?')[0]}")
            if route is None:
                raise NotFound("NoRoute", f"the routes are {', '.join(self._routes)}")
            with tempfile.TemporaryFile() as body:
                self._receive(body)
                result = route(ControlRequest(self.command, self.path, body))
        except Refused as error:
            self._respond(404 if isinstance(error, NotFound) else 400, {"error": error.message})
        except DECODE_ERRORS as error:
            self._respond(400, {"error": f"the request is invalid: {error}"})
        except (Unavailable, OSError) as error:
            self._respond(
                503, {"error": error.message if isinstance(error, Unavailable) else str(error)}
            )
        else:
            self._respond(200, result)

    do_GET = do_PUT = do_POST = do_DELETE = _handle  # noqa: N815

    def _receive(self, body: IO[bytes]) -> None:
        length = self.headers.get("Content-Length", "0")
        if "Transfer-Encoding" in self.headers or not length.isdecimal() or len(length) > 12:
            raise Refused("NoLength", "the request needs a valid Content-Length")
        while chunk := self.rfile.read(min(int(length) - body.tell(), MIB)):
            body.write(chunk)
        body.seek(0)

    def _respond(self, status: int, result: Any) -> None:
        is_file = isinstance(result, io.IOBase)
        with result if is_file else io.BytesIO(msgspec.json.encode(result)) as body:
            self.send_response(status)
            self.send_header("Content-Type", "application/zip" if is_file else "application/json")
            self.send_header("Content-Length", str(body.seek(0, io.SEEK_END)))
            self.end_headers()
            body.seek(0)
            shutil.copyfileobj(body, self.wfile)
