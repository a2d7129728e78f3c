"""Error responses of the Block Storage API. Pure.

The body has the form `{"badRequest": {"code": ..., "message": ...}}`.
"""

from __future__ import annotations

from core.api.error_formats import nova_error
from core.api.fault import Fault
from core.http.server import Response


def error_response(fault: Fault) -> Response:
    """Convert a Fault to an HTTP response."""
    return nova_error(fault, retryAfter="0") if fault.status in {413, 429} else nova_error(fault)


def resource_not_found(resource_type: str, name: str) -> Fault:
    """Return a 404 Fault with Cinder's wording."""
    return Fault(404, f"{resource_type} {name} could not be found.")


def wrong_status(resource_type: str, name: str, status: str, allowed: str) -> Fault:
    """Return the 400 Fault for an operation that the current status forbids."""
    return Fault(400, f"Invalid {resource_type}: {name} is {status}; it must be {allowed}.")
