"""Errors in the Placement API format. Pure.

The body is `{"errors": [{"status", "title", "detail", "code"}]}`.
"""

from __future__ import annotations

from core.api.error_formats import json_error
from core.api.fault import Fault
from core.http.server import Response

CONCURRENT = "placement.concurrent_update"
IN_USE = "placement.inventory.inuse"
DUPLICATE = "placement.duplicate_name"


class CodedFault(Fault):
    """A fault with a machine-readable error code (microversion 1.23)."""

    def __init__(self, status: int, message: str, code: str) -> None:
        super().__init__(status, message)
        self.reason = code


def error_response(fault: Fault) -> Response:
    """Return the HTTP response for a fault."""
    code = fault.reason if isinstance(fault, CodedFault) else "placement.undefined_code"
    error = {
        "status": fault.status,
        "title": fault.title,
        "detail": fault.message,
        "code": code,
    }
    return json_error(fault, {"errors": [error]})


def concurrent_update(label: str) -> CodedFault:
    """Return a 409 fault for a resource that was changed concurrently."""
    return CodedFault(
        409, f"{label} was modified concurrently. Fetch it again and retry.", CONCURRENT
    )
