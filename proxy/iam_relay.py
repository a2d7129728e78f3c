"""Relay of IAM, STS, EC2 and EMR Serverless requests from the object store to the API process.

Most S3 clients use a single endpoint for all services. The relay makes no authorization decisions.
The signature covers the host and path that the client used, so both are forwarded with the request.
"""

from __future__ import annotations

from typing import Protocol
from xml.sax.saxutils import escape

import msgspec

from core.errors import Refused, Unavailable
from core.http.client import Reply
from core.http.message import with_retry_after
from core.http.origin import ORIGIN, Origin
from core.http.server import Request, Response

SERVICES = {f"/{name}/aws4_request".encode(): name for name in ("iam", "sts", "ec2")}
EMR = "emr-serverless"  # A REST API, so its requests have any method and path.
EMR_SCOPE = f"/{EMR}/aws4_request".encode()
FORM_BYTES_MAX = 256 * 1024
_DROPPED_HEADERS = frozenset({"connection", "content-length", "date", "transfer-encoding"})


def service_of(request: Request) -> str:
    """Return the relayed service for which a request is signed, such as "iam", otherwise ""."""
    authorization = request.headers.get(b"authorization", b"")
    if EMR_SCOPE in authorization and request.path.startswith("/"):
        return EMR
    if request.method != "POST" or request.path != "/":
        return ""
    return next((name for scope, name in SERVICES.items() if scope in authorization), "")


class ApiClient(Protocol):
    """A client of the API process."""

    async def call(self, method: str, path: str, body: bytes, *, headers: dict[str, str]) -> Reply:
        """Send one request. Raise Unavailable if the process cannot be reached."""
        ...


class IamRelay:
    """Handler that forwards requests to the API process."""

    def __init__(self, api: ApiClient) -> None:
        self._api = api

    async def handle(self, request: Request) -> Response:
        """Forward a request and return the response of the API process."""
        try:
            body = await request.body.read_all(FORM_BYTES_MAX)
        except Refused as error:
            return _error_response(request, 413, "RequestEntityTooLarge", error.message)
        headers = {
            name.decode("latin-1"): value.decode("latin-1")
            for name, value in request.headers.items()
        }
        host = headers.get("host", "")
        headers[ORIGIN] = Origin(request.scheme, request.peer, host, request.path).encoded
        service = service_of(request)
        query = f"?{request.query}" if service == EMR and request.query else ""
        path = f"/{service}{request.path}{query}"
        try:
            reply = await self._api.call(request.method, path, body, headers=headers)
        except Unavailable as error:
            return _error_response(request, 503, "ServiceUnavailable", error.message)
        response_headers = [
            pair for pair in reply.headers.items() if pair[0] not in _DROPPED_HEADERS
        ]
        return Response(reply.status, response_headers, reply.body)


def _error_response(request: Request, status: int, code: str, message: str) -> Response:
    if service_of(request) == EMR:
        headers = [("Content-Type", "application/json"), ("x-amzn-ErrorType", code)]
        return with_retry_after(
            Response(status, headers, msgspec.json.encode({"message": message}))
        )
    error = f"<Type>Receiver</Type><Code>{code}</Code><Message>{escape(message)}</Message>"
    body = f"<ErrorResponse><Error>{error}</Error></ErrorResponse>"
    if service_of(request) == "ec2":
        body = f"<Response><Errors><Error>{error}</Error></Errors></Response>"
    return with_retry_after(Response(status, [("Content-Type", "text/xml")], body.encode()))
