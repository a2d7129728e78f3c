"""Error responses of the Block Storage API. Pure.

The body has the form `{"badRequest": {"code": ..., "message": ...}}`.
"""

from __future__ import annotations

import msgspec

from core.api.fault import JSON, Fault
from core.http.server import Response

NAMES = {
    400: "badRequest",
    401: "unauthorized",
    403: "forbidden",
    404: "itemNotFound",
    405: "badMethod",
    409: "conflictingRequest",
    413: "overLimit",
    415: "badMediaType",
    429: "overLimit",
    501: "notImplemented",
    503: "serviceUnavailable",
}


def error_response(fault: Fault) -> Response:
    """Convert a Fault to an HTTP response."""
    detail: dict[str, object] = {"code": fault.status, "message": fault.message}
    if fault.status in {413, 429}:
        detail["retryAfter"] = "0"
    body = msgspec.json.encode({NAMES.get(fault.status, "computeFault"): detail})
    return Response(fault.status, [JSON, *fault.headers], body)


def resource_not_found(resource_type: str, name: str) -> Fault:
    """Return a 404 Fault with Cinder's wording."""
    return Fault(404, f"{resource_type} {name} could not be found.")


def wrong_status(resource_type: str, name: str, status: str, allowed: str) -> Fault:
    """Return the 400 Fault for an operation that the current status forbids."""
    return Fault(400, f"Invalid {resource_type}: {name} is {status}; it must be {allowed}.")
