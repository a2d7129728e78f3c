"""Error responses in Prometheus's format: {"status": "error", "errorType", "error"}. Pure."""

from __future__ import annotations

from core.api.error_formats import json_error
from core.api.fault import Fault
from core.http.server import Response

STATUS = {"bad_data": 400, "execution": 422, "timeout": 503}
KINDS = {
    400: "bad_data",
    401: "unauthorized",
    403: "forbidden",
    404: "not_found",
    422: "execution",
    503: "unavailable",
}


class QueryFault(Fault):
    """An API error with a Prometheus `errorType`."""

    def __init__(self, kind: str, message: str) -> None:
        super().__init__(STATUS.get(kind, 400), message)
        self.kind = kind


def error_response(fault: Fault) -> Response:
    """Convert a fault into a Prometheus error response."""
    kind = getattr(
        fault, "kind", KINDS.get(fault.status, "internal" if fault.status >= 500 else "bad_data")
    )
    body = {"status": "error", "errorType": kind, "error": fault.message}
    return json_error(fault, body)
