"""Strict decoding and checks of JSON request bodies that have no API schema."""

from __future__ import annotations

from typing import Any

from core.api import body
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.errors import Refused
from core.http.ssrf import check_literal, parse_url
from imaged.service import Service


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


def check_download_url(service: Service, url: str, purpose: str) -> None:
    """Raise Fault 400 if the operator's settings forbid downloading from `url`."""
    try:
        check_literal(parse_url(url), service.settings.networks(), service.settings.download_ports)
    except Refused as error:
        message = f"URI for {purpose} does not pass filtering: {url[:500]} ({error.message})"
        raise bad_request(message) from None


def media_type(call: ApiRequest) -> str:
    """Return the body's media type in lower case, without parameters."""
    return (call.request.header("content-type") or "").partition(";")[0].strip().lower()
