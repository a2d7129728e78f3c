"""The errors of SNS that several modules raise, and the parsing of JSON attributes. Pure."""

from __future__ import annotations

from typing import Any

import msgspec

from core.api.query_protocol import QueryFault
from core.decoding import DECODE_ERRORS


def invalid(detail: str) -> QueryFault:
    """Return an `InvalidParameter` error. `detail` starts with the parameter's name."""
    return QueryFault("InvalidParameter", f"Invalid parameter: {detail}")


def not_found(resource: str) -> QueryFault:
    """Return the error for a missing "Topic" or "Subscription"."""
    return QueryFault("NotFound", f"{resource} does not exist", 404)


def parse_json(text: str | bytes) -> Any:
    """Return a JSON document's value, or None if the document is malformed."""
    try:
        return msgspec.json.decode(text)
    except DECODE_ERRORS:
        return None
