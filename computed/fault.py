"""Faults of the Compute API. Pure."""

from __future__ import annotations

from typing import Any

from core.api.fault import Fault


def not_implemented(feature: str) -> Fault:
    """Return a 501 fault for a documented feature that is not implemented."""
    return Fault(501, f"{feature} is not supported.")


def error_message(body: Any, default: str = "The request was rejected.") -> str:
    """Extract the message from another service's error body, in any API's format."""
    while isinstance(body, dict):
        if isinstance(body.get("message"), str):
            return str(body["message"])
        inner = [value for value in body.values() if isinstance(value, dict)]
        if not inner:
            break
        body = inner[0]
    return default
