"""Requests to IAM and STS that come to the object store, since most S3 programs know one address: passed on to the API process.

Nothing is decided here. The signature covers the host and path that the client knows, so these go with the request.
"""

from __future__ import annotations

from typing import NamedTuple, Protocol
from xml.sax.saxutils import escape

from core.api.client import Reply
from core.errors import Refused, Unavailable
from core.http.server import Request, Response

SERVICES = {b"/iam/aws4_request": "iam", b"/sts/aws4_request": "sts"}
ORIGIN = "x-ringstack-origin"
FORM_BYTES_MAX = 256 * 1024
_NOT_PASSED = frozenset({"connection", "content-length", "date", "transfer-encoding"})


class Origin(NamedTuple):
    """Where a request came in: `http` or `https`, the client's address, and the host and path that the client asked for."""

    scheme: str
    peer: str
    host: str
    path: str

    @property
    def encoded(self) -> str:
        """As a header."""
        return " ".join((self.scheme, self.peer or "-", self.host, self.path))

    @staticmethod
    def decoded(text: str) -> Origin:
        """Of such a header."""
        scheme, peer, host, path = text.split(" ", 3)
        return Origin(scheme, "" if peer == "-" else peer, host, path)


def service_of(request: Request) -> str:
    """`iam` or `sts` for a request that is signed for one of them, "" for all others."""
    if request.method != "POST" or request.path != "/":
        return ""
    authorization = request.headers.get(b"authorization", b"")
    return next((name for scope, name in SERVICES.items() if scope in authorization), "")


class Api(Protocol):
    """The API process."""

    async def call(self, method: str, path: str, body: bytes, *, headers: dict[str, str]) -> Reply:
        """One request. Raises Unavailable."""
        ...


class Relay:
    """The way to the API process."""

    def __init__(self, api: Api) -> None:
        self._api = api

    async def handle(self, request: Request) -> Response:
        """Answer with what IAM or STS answers."""
        try:
            body = await request.body.read_all(FORM_BYTES_MAX)
        except Refused as error:
            return _refusal(413, "RequestEntityTooLarge", error.message)
        headers = {
            name.decode("latin-1"): value.decode("latin-1")
            for name, value in request.headers.items()
        }
        host = headers.get("host", "")
        headers[ORIGIN] = Origin(request.scheme, request.peer, host, request.path).encoded
        path = f"/{service_of(request)}/"
        try:
            reply = await self._api.call("POST", path, body, headers=headers)
        except Unavailable as error:
            return _refusal(503, "ServiceUnavailable", error.message)
        kept = [pair for pair in reply.headers.items() if pair[0] not in _NOT_PASSED]
        return Response(reply.status, kept, reply.body)


def _refusal(status: int, code: str, message: str) -> Response:
    error = f"<Type>Receiver</Type><Code>{code}</Code><Message>{escape(message)}</Message>"
    body = f"<ErrorResponse><Error>{error}</Error></ErrorResponse>"
    return Response(status, [("Content-Type", "text/xml")], body.encode())
