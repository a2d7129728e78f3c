"""The HTTP response for a fault, and the error body that Nova and Cinder share. Pure."""

from __future__ import annotations

import msgspec

from core.api.fault import JSON, Fault
from core.http.server import Response

NOVA_FAULT_NAMES = {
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


def json_error(fault: Fault, body: object) -> Response:
    """Return a response with the fault's status and headers, and `body` as JSON."""
    return Response(fault.status, [JSON, *fault.headers], msgspec.json.encode(body))


def nova_error(fault: Fault, **extra_fields: str) -> Response:
    """Return a response with a body such as `{"badRequest": {"code", "message"}}`."""
    detail = {"code": fault.status, "message": fault.message, **extra_fields}
    return json_error(fault, {NOVA_FAULT_NAMES.get(fault.status, "computeFault"): detail})
