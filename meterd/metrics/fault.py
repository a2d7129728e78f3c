"""Refusals in the Metric API's form: {"code", "title", "description"}, or a page for who did not ask for JSON. Pure.

A description is a text, or {"cause", "reason", "detail"}.
"""

from __future__ import annotations

from collections.abc import Sequence
from html import escape
from http import HTTPStatus
from typing import Any

import msgspec

from core.api.fault import JSON, Fault
from core.http.server import Response

EXPLANATIONS = {
    403: "Access was denied to this resource.",
    404: "The resource could not be found.",
    409: "There was a conflict when trying to complete your request.",
}


class MetricFault(Fault):
    """A refusal with a description of its own."""

    def __init__(self, status: int, description: Any) -> None:
        super().__init__(status, str(description))
        self.description = description


class InputFault(MetricFault):
    """400: something in a body is not as it should be; `path` leads to it."""

    def __init__(self, reason: str, path: Sequence[Any] = ()) -> None:
        place = f" @ data[{']['.join(map(repr, path))}]" if path else ""
        told = {
            "cause": "Invalid input",
            "reason": reason + place,
            "detail": [str(one) for one in path],
        }
        super().__init__(400, told)
        self.reason = reason
        self.path = tuple(path)


def wrong_value(reason: str, path: Sequence[Any]) -> InputFault:
    """A value that does not fit, in the words that clients know."""
    inside = " for dictionary value" if path and isinstance(path[-1], str) else ""
    return InputFault(reason + inside, path)


def wrong_argument(name: str, reason: str) -> MetricFault:
    """400: a field of the query string."""
    return MetricFault(400, {"cause": "Argument value error", "detail": name, "reason": reason})


def refusal(fault: Fault) -> Response:
    """The response to a refusal."""
    body = {
        "code": fault.status,
        "title": HTTPStatus(fault.status).phrase,
        "description": getattr(fault, "description", fault.message),
    }
    return Response(fault.status, [JSON, *fault.headers], msgspec.json.encode(body))


def page_of(refused: Response) -> Response:
    """The same refusal as HTML."""
    assert isinstance(refused.body, bytes)
    told = msgspec.json.decode(refused.body)
    title = f"{told['code']} {told['title']}"
    text = escape(str(told["description"]))
    why = EXPLANATIONS.get(told["code"], "")
    page = (
        f"<html>\n <head>\n  <title>{title}</title>\n </head>\n <body>\n  <h1>{title}</h1>\n"
        f"  {why}<br /><br />\n{text}\n </body>\n</html>"
    )
    headers = [one for one in refused.headers if one[0] != JSON[0]]
    return Response(
        refused.status,
        [(JSON[0], "text/html; charset=UTF-8"), *headers],
        page.encode("ascii", "xmlcharrefreplace"),
    )
