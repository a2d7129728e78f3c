"""Strict decoding of JSON request bodies that have no API schema."""

from __future__ import annotations

from typing import Any

from core.api import body
from core.api.call import ApiRequest
from core.api.fault import bad_request


def decode_json(call: ApiRequest) -> Any:
    """Return the body decoded as any JSON value, or raise Fault 400."""
    if not call.raw:
        raise bad_request("Body expected in request.")
    try:
        return body.decode_json(call.raw)
    except ValueError:
        raise bad_request("Malformed JSON in request body.") from None


def json_object(call: ApiRequest) -> dict[str, Any]:
    """Return the body decoded as a JSON object, or raise Fault 400."""
    value = decode_json(call)
    if not isinstance(value, dict):
        raise bad_request("Expected a JSON object in the request body.")
    return value


def media_type(call: ApiRequest) -> str:
    """Return the body's media type in lower case, without parameters."""
    return (call.request.header("content-type") or "").partition(";")[0].strip().lower()
