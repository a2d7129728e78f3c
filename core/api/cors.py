"""CORS support (Fetch standard), which dashboards need to upload images.

Any origin is allowed. Browsers never add a token automatically, so a page without one has only
anonymous access.
"""

from __future__ import annotations

from core.http.message import Request, Response

ORIGIN = ("Access-Control-Allow-Origin", "*")
METHODS = "GET, HEAD, POST, PUT, PATCH, DELETE"
MAX_AGE_S = 600
RESPONSE_HEADERS = (ORIGIN, ("Access-Control-Expose-Headers", "*"))


def is_preflight(request: Request) -> bool:
    """Return True if the request is a CORS preflight."""
    requested_method = request.header("access-control-request-method")
    return request.method == "OPTIONS" and requested_method is not None


def preflight(request: Request) -> Response:
    """Return a preflight response that allows all API methods and the requested headers."""
    headers = [
        ("Access-Control-Allow-Methods", METHODS),
        ("Access-Control-Max-Age", str(MAX_AGE_S)),
    ]
    requested_headers = request.header("access-control-request-headers")
    if requested_headers:
        headers.append(("Access-Control-Allow-Headers", requested_headers))
    return Response(204, headers)
