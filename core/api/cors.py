"""Requests that a web page of another site makes with its user's token (Fetch standard, CORS): dashboards upload images this way.

Any origin may. A browser adds no token by itself, so a page that has none learns no more than everybody, and gets no further.
"""

from __future__ import annotations

from core.http.message import Request, Response

ORIGIN = ("Access-Control-Allow-Origin", "*")
METHODS = "GET, HEAD, POST, PUT, PATCH, DELETE"
KEPT_S = 600
ANSWER = (ORIGIN, ("Access-Control-Expose-Headers", "*"))


def is_preflight(request: Request) -> bool:
    """Whether a browser asks what it may send."""
    asked = request.header("access-control-request-method")
    return request.method == "OPTIONS" and asked is not None


def preflight(request: Request) -> Response:
    """What it may send: every method of the API, with the headers that it names."""
    headers = [("Access-Control-Allow-Methods", METHODS), ("Access-Control-Max-Age", str(KEPT_S))]
    named = request.header("access-control-request-headers")
    if named:
        headers.append(("Access-Control-Allow-Headers", named))
    return Response(204, headers)
