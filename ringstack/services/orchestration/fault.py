"""Errors in the Orchestration API's format. Pure.

The body is `{"code", "title", "explanation", "error": {"type", "message", "traceback"}}`.
"""

from __future__ import annotations

import logging
import traceback

from core.api.error_formats import json_error
from core.api.fault import Fault
from core.errors import Refused
from core.http.server import Response

log = logging.getLogger("ringstack.stacks")

# Built-in exceptions that indicate a bug. Invalid input must raise TemplateFault instead.
PROGRAMMING_ERRORS = (
    ArithmeticError,
    AttributeError,
    LookupError,
    RecursionError,
    TypeError,
    ValueError,
)
TOO_DEEP = "a value or a chain of conditions is nested too deeply"


def report_internal_error(error: Exception, stack_id: str) -> str:
    """Log a programming error with its traceback, and return the status reason for users.

    Both omit the exception's message, which may contain a hidden parameter.
    """
    name, frames = type(error).__name__, "".join(traceback.format_tb(error.__traceback__))
    log.error("internal error in stack %s: %s\nTraceback:\n%s", stack_id, name, frames)
    return f"Internal error ({name}). Ask the operator to check the orchestration service log."


class TemplateFault(Refused):
    """Error in a template, environment or parameter, with its location."""

    def __init__(
        self, message: str, location: str = "", kind: str = "StackValidationFailed"
    ) -> None:
        super().__init__(kind, f"{location}: {message}" if location else message)


class StackFault(Fault):
    """API error with Heat's error type name."""

    def __init__(self, status: int, kind: str, message: str) -> None:
        super().__init__(status, message)
        self.kind = kind


def error_response(fault: Fault) -> Response:
    """Return the HTTP response for an error."""
    error = {
        "type": getattr(fault, "kind", fault.title.replace(" ", "")),
        "message": fault.message,
        "traceback": None,
    }
    body = {"code": fault.status, "title": fault.title, "explanation": fault.message}
    return json_error(fault, {**body, "error": error})


def invalid(error: Refused) -> StackFault:
    """Convert a template error to a 400 response error."""
    return StackFault(400, error.code, error.message)
