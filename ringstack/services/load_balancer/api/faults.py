"""Errors with Octavia's body and wording. Pure."""

from __future__ import annotations

from core.api.error_formats import json_error
from core.api.fault import Fault
from core.api.validation import InvalidField, path_text
from core.http.server import Response


def error_response(fault: Fault) -> Response:
    """Return the HTTP response for a fault."""
    message = fault.message
    if isinstance(fault, InvalidField):
        reason = fault.reason if fault.kind == "invalid" else "Mandatory field missing"
        message = f"Invalid input for field/attribute {path_text(fault.path[1:] or fault.path)}. "
        message += f"Value {reason}." if fault.kind == "invalid" else f"{reason}."
        if fault.kind == "unknown":
            message = f"Unknown attribute for argument {path_text(fault.path)}"
    party = "Client" if fault.status < 500 else "Server"
    return json_error(fault, {"faultcode": party, "faultstring": message, "debuginfo": None})


def invalid(detail: str) -> Fault:
    """Return a 400 fault for values that contradict each other or the stored state."""
    return Fault(400, f"Validation failure: {detail}")


def invalid_option(value: object, option: str) -> Fault:
    """Return a 400 fault for a value that an option does not allow."""
    return Fault(400, f"{value} is not a valid option for {option}")


def missing(label: str, resource_id: str, status: int = 404) -> Fault:
    """Return a fault for a missing resource. Octavia uses 400 for those of other services."""
    return Fault(status, f"{label} {resource_id[:80]} not found.")
