"""Errors in the Orchestration API's format. Pure.

The body is `{"code", "title", "explanation", "error": {"type", "message", "traceback"}}`.
"""

from __future__ import annotations

import logging
import re
import traceback
from http import HTTPStatus

import msgspec

from core.api.fault import JSON, Fault
from core.errors import Refused
from core.http.server import Response

log = logging.getLogger("ringstack.stacks")

# Lists and maps inside properties have no schema, so a malformed one raises a built-in exception.
# A handler for these must first call `reraise_programming_error`.
MALFORMED_VALUE_ERRORS = (
    ArithmeticError,
    AttributeError,
    LookupError,
    RecursionError,
    TypeError,
    ValueError,
)
LOGGED_FRAMES = 8
_SIGNATURE_ERROR = re.compile(
    "[\\w.<>]+\\(\\) (got an unexpected|got multiple|missing \\d+|takes (from )?\\d+)|'\\w+' "
    "object is not callable"
)


class Placeholder:
    """Placeholder for a template value, such as one that is not known yet."""


_TEMPLATE_VALUE_TYPES = (dict, list, tuple, str, bytes, int, float, Placeholder, type(None))


def reraise_programming_error(error: Exception) -> None:
    """Re-raise `error` if no template value can have caused it, or log its origin.

    A missing attribute of an internal object and a call with the wrong signature are bugs, and must
    not be reported as template errors. A KeyError can be either, so its traceback is logged. The
    log omits the message, which may contain a hidden parameter.
    """
    if isinstance(error, AttributeError) and not isinstance(error.obj, _TEMPLATE_VALUE_TYPES):
        raise error
    if isinstance(error, TypeError) and _SIGNATURE_ERROR.match(str(error)):
        raise error
    frames = "".join(traceback.format_tb(error.__traceback__, limit=-LOGGED_FRAMES))
    log.warning("treating %s as a malformed template value:\n%s", type(error).__name__, frames)


class TemplateFault(Refused):
    """Error in a template, environment or parameter, with its location."""

    def __init__(self, message: str, place: str = "", kind: str = "StackValidationFailed") -> None:
        super().__init__(kind, f"{place}: {message}" if place else message)


class StackFault(Fault):
    """API error with Heat's error type name."""

    def __init__(self, status: int, kind: str, message: str) -> None:
        super().__init__(status, message)
        self.kind = kind


def error_response(fault: Fault) -> Response:
    """Return the HTTP response for an error."""
    title = HTTPStatus(fault.status).phrase
    error = {
        "type": getattr(fault, "kind", title.replace(" ", "")),
        "message": fault.message,
        "traceback": None,
    }
    body = {"code": fault.status, "title": title, "explanation": fault.message, "error": error}
    return Response(fault.status, [JSON, *fault.headers], msgspec.json.encode(body))


def invalid(error: Refused) -> StackFault:
    """Convert a template error to a 400 response error."""
    return StackFault(400, error.code, error.message)
