"""Errors in the Alarming API's format. Pure.

The body is `{"error_message": {"faultstring", "faultcode", "debuginfo"}}`.
"""

from __future__ import annotations

from typing import Any

from core.api.error_formats import json_error
from core.api.fault import Fault, bad_request
from core.http.server import Response


def error_response(fault: Fault) -> Response:
    """Render a Fault as an Aodh error response."""
    error_message = {
        "faultstring": fault.message,
        "faultcode": "Client" if fault.status < 500 else "Server",
        "debuginfo": None,
    }
    return json_error(fault, {"error_message": error_message})


def invalid(name: str, value: Any, reason: str) -> Fault:
    """Return a 400 Fault for an invalid attribute, truncating long values."""
    value_text = str(value)
    if len(value_text) > 80:
        value_text = value_text[:77] + "..."
    return bad_request(f"Invalid input for field/attribute {name}. Value: '{value_text}'. {reason}")


def not_authorized(aspect: str, name: str) -> Fault:
    """Return Aodh's 401 Fault for access to another project's or user's resource."""
    return Fault(401, f"Not Authorized to access {aspect} {name[:80]}")


def not_implemented(message: str) -> Fault:
    """Return a 501 Fault for a documented feature that is not implemented."""
    return Fault(501, message)
