"""Bodies of requests that the kit's shapes do not cover: JSON of any kind, decoded strictly."""

from __future__ import annotations

from typing import Any

from core.api import body
from core.api.call import ApiRequest
from core.api.fault import bad_request


def decoded(call: ApiRequest) -> Any:
    """Whatever JSON the body is. Raises Fault 400."""
    if not call.raw:
        raise bad_request("Body expected in request.")
    try:
        return body.decoded(call.raw)
    except ValueError:
        raise bad_request("Malformed JSON in request body.") from None


def json_object(call: ApiRequest) -> dict[str, Any]:
    """The body when it is an object. Raises Fault 400."""
    found = decoded(call)
    if not isinstance(found, dict):
        raise bad_request("Expected a JSON object in the request body.")
    return found


def kind(call: ApiRequest) -> str:
    """The media type of the body, without parameters."""
    return (call.request.header("content-type") or "").partition(";")[0].strip().lower()
