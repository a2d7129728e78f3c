"""Refusals in the Alarming API's form: {"error_message": {"faultstring", "faultcode", "debuginfo"}}. Pure."""

from __future__ import annotations

from typing import Any

import msgspec

from core.api.fault import JSON, Fault, bad_request
from core.http.server import Response


def refusal(fault: Fault) -> Response:
    """The response to a refusal."""
    told = {
        "faultstring": fault.message,
        "faultcode": "Client" if fault.status < 500 else "Server",
        "debuginfo": None,
    }
    body = msgspec.json.encode({"error_message": told})
    return Response(fault.status, [JSON, *fault.headers], body)


def invalid(name: str, value: Any, why: str) -> Fault:
    """400 for one attribute; long values are cut."""
    shown = str(value)
    if len(shown) > 80:
        shown = shown[:77] + "..."
    return bad_request(f"Invalid input for field/attribute {name}. Value: '{shown}'. {why}")


def not_authorized(aspect: str, name: str) -> Fault:
    """401 for what is somebody else's, as Aodh has it."""
    return Fault(401, f"Not Authorized to access {aspect} {name[:80]}")


def not_built(what: str) -> Fault:
    """501 for what is documented and not here."""
    return Fault(501, what)
