"""In-process requests from one API to another, as used by Compute's proxy APIs.

The identity authenticated by the first API is passed along, so no token is created, sent or
verified again. The target API opens its own transactions. Call it outside any write transaction, or
inside `Database.shared_transaction`.
"""

from __future__ import annotations

from typing import Any

import msgspec

from core.api.app import ERROR_CODE, App
from core.api.context import RequestContext
from core.api.fault import JSON
from core.api.microversion import HEADER
from core.errors import Conflict, Forbidden, NotFound, Refused, RingstackError, Unavailable
from core.http.message import Request
from core.observability.request_scope import PARENT, SOURCE, current_request_id, current_source
from core.rpc.service_server import CALLER, read_response_body

# The codes that `error_of` retains, because callers react to them. Others derive from the status.
RETAINED_CODES = frozenset({"OverQuota", "ChangePending"})


class ErrorBody(dict[str, Any]):
    """The JSON body of an error response, with the code that the wire format omits."""

    code = ""


class InProcessClient:
    """A client for this process's APIs, which are registered once all are created."""

    def __init__(self) -> None:
        self._apps: dict[str, App] = {}

    def add(self, *apps: App) -> None:
        """Register APIs under their prefixes."""
        self._apps |= {app.prefix: app for app in apps}

    def has(self, prefix: str) -> bool:
        """Return True if an API is registered under the prefix."""
        return prefix in self._apps

    async def request(
        self,
        context: RequestContext,
        method: str,
        target: str,
        body: Any = None,
        *,
        content_type: str = JSON[1],
        version: str = "",
    ) -> tuple[int, Any]:
        """Send a request with the caller's identity; return the status and JSON body.

        A `body` of bytes is sent unchanged. The returned body is None if the response is empty.

        `target` is a path with an optional query, such as `/network/v2.0/ports?…`. `version` is the
        required microversion, such as `volume 3.42`.
        """
        path, _, query = target.partition("?")
        data = (body or b"") if isinstance(body, bytes | None) else msgspec.json.encode(body)
        headers = {b"content-type": content_type.encode(), b"accept": JSON[1].encode()}
        if version:
            headers[HEADER.encode()] = version.encode()
        request = Request(method, path, query, headers)
        request.context[CALLER] = context.identity
        request.context[PARENT], request.context[SOURCE] = current_request_id(), current_source()
        request.body.length = len(data)
        if data:
            request.body.feed(data)
        request.body.finish()
        app = self._apps.get("/" + path.split("/")[1])
        if app is None:
            # Not 404, which a caller would take as proof that the resource is deleted.
            return 501, {"error": {"message": f"The service at {path} is disabled."}}
        response = await app.handle(request)
        response_bytes = await read_response_body(response)
        reply = msgspec.json.decode(response_bytes) if response_bytes else None
        if ERROR_CODE in request.context and isinstance(reply, dict):
            reply = ErrorBody(reply)
            reply.code = request.context[ERROR_CODE]
        return response.status, reply


def error_message_of(body: Any) -> str:
    """Extract the message from any service's error response body."""
    while isinstance(body, dict) and body:
        for key in ("message", "faultstring", "description"):  # The last two: Octavia, Barbican.
            if isinstance(body.get(key), str):
                return str(body[key])
        body = next(iter(body.values()))
    return str(body or "no reason was given")


def error_of(status: int, body: Any) -> RingstackError:
    """Return the exception for an error response, with the other service's message."""
    message = f"{error_message_of(body)} (HTTP {status})"
    code = body.code if isinstance(body, ErrorBody) and body.code in RETAINED_CODES else ""
    if status == 403:
        return Forbidden(code or "Refused", message)
    if status == 404:
        return NotFound("NotFound", message)
    if status == 409:
        return Conflict(code or "Conflict", message)
    # 501 (not implemented) is permanent, so it is not retried.
    if status >= 500 and status != 501:
        return Unavailable("Neighbour", message)
    return Refused(code or "Refused", message)
