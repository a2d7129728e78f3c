"""Errors in the Metric API's format, as JSON or as an HTML page. Pure.

The JSON body is `{"code", "title", "description"}`. The description is a string or `{"cause",
"reason", "detail"}`.
"""

from __future__ import annotations

from collections.abc import Sequence
from html import escape
from typing import Any

import msgspec

from core.api.error_formats import json_error
from core.api.fault import JSON, Fault
from core.http.server import Response

EXPLANATIONS = {
    403: "Access was denied to this resource.",
    404: "The resource could not be found.",
    409: "There was a conflict when trying to complete your request.",
}


class MetricFault(Fault):
    """Fault whose description is a string or a structured value."""

    def __init__(self, status: int, description: Any, code: str = "") -> None:
        super().__init__(status, str(description), code=code)
        self.description = description


class InputFault(MetricFault):
    """400 Fault for an invalid value in the body. `path` locates the value."""

    def __init__(self, reason: str, path: Sequence[Any] = ()) -> None:
        location = f" @ data[{']['.join(map(repr, path))}]" if path else ""
        description = {
            "cause": "Invalid input",
            "reason": reason + location,
            "detail": [str(segment) for segment in path],
        }
        super().__init__(400, description)
        self.reason = reason
        self.path = tuple(path)


def invalid_value(reason: str, path: Sequence[Any]) -> InputFault:
    """Return an InputFault for an invalid value, worded as Gnocchi's clients expect."""
    suffix = " for dictionary value" if path and isinstance(path[-1], str) else ""
    return InputFault(reason + suffix, path)


def invalid_argument(name: str, reason: str) -> MetricFault:
    """Return a 400 Fault for an invalid query parameter."""
    return MetricFault(400, {"cause": "Argument value error", "detail": name, "reason": reason})


def error_response(fault: Fault) -> Response:
    """Render a Fault as a Gnocchi JSON error response."""
    body = {
        "code": fault.status,
        "title": fault.title,
        "description": getattr(fault, "description", fault.message),
    }
    return json_error(fault, body)


def to_html_response(response: Response) -> Response:
    """Convert a JSON error response to an HTML page."""
    assert isinstance(response.body, bytes)
    error_body = msgspec.json.decode(response.body)
    title = f"{error_body['code']} {error_body['title']}"
    text = escape(str(error_body["description"]))
    explanation = EXPLANATIONS.get(error_body["code"], "")
    page = (
        f"<html>\n <head>\n  <title>{title}</title>\n </head>\n <body>\n  <h1>{title}</h1>\n"
        f"  {explanation}<br /><br />\n{text}\n </body>\n</html>"
    )
    headers = [header for header in response.headers if header[0] != JSON[0]]
    return Response(
        response.status,
        [(JSON[0], "text/html; charset=UTF-8"), *headers],
        page.encode("ascii", "xmlcharrefreplace"),
    )
