"""Swift CORS handling (Fetch standard): preflights and response headers.

A container lists allowed origins in `X-Container-Meta-Access-Control-Allow-Origin`, separated by
spaces, or `*`. The mode is strict, so other origins receive no CORS headers.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from core.errors import NotFound
from core.http.server import Response
from proxy.swift.auth import unauthorized
from proxy.swift.call import Call
from proxy.swift.protocol.errors import HTML

ALLOW_ORIGIN = "meta:access-control-allow-origin"
EXPOSE_HEADERS = "meta:access-control-expose-headers"
MAX_AGE = "meta:access-control-max-age"
EXPOSED = (
    "cache-control",
    "content-language",
    "content-type",
    "etag",
    "expires",
    "last-modified",
    "pragma",
    "x-openstack-request-id",
    "x-timestamp",
    "x-trans-id",
)


def allowed_origin(attributes: Mapping[str, str], origin: str) -> str | None:
    """Return the Access-Control-Allow-Origin value, or None if the origin is denied."""
    allowed = attributes.get(ALLOW_ORIGIN, "").split()
    if "*" in allowed:
        return "*"
    return origin if origin in allowed else None


async def _attributes(call: Call) -> Mapping[str, str]:
    try:
        return (await call.store.get_container(call.account, call.container)).attributes
    except NotFound:
        return {}


async def options(call: Call, methods: Iterable[str]) -> Response:
    """Handle OPTIONS by listing the allowed methods, and evaluate any preflight."""
    allow = ", ".join([*methods, "OPTIONS"])
    headers = [HTML, ("Allow", allow)]
    origin = call.header(b"origin")
    if origin is None or not call.container:
        return Response(200, headers)
    attributes = await _attributes(call)
    allowed = allowed_origin(attributes, origin)
    requested_method = call.header(b"access-control-request-method")
    if allowed is None or requested_method not in allow.split(", "):
        return Response(401, [*headers, *unauthorized(call.account).headers])
    headers.append(("Access-Control-Allow-Origin", allowed))
    headers.append(("Access-Control-Allow-Methods", allow))
    vary = [] if allowed == "*" else ["Origin"]
    if attributes.get(MAX_AGE):
        headers.append(("Access-Control-Max-Age", attributes[MAX_AGE]))
    requested_headers = call.header(b"access-control-request-headers")
    if requested_headers:
        headers.append(("Access-Control-Allow-Headers", requested_headers))
        vary.append("Access-Control-Request-Headers")
    if vary:
        headers.append(("Vary", ", ".join(vary)))
    return Response(200, headers)


async def add_headers(call: Call, container: str, response: Response) -> None:
    """Add the CORS headers to a response for an allowed origin."""
    origin = call.header(b"origin")
    if origin is None or not container:
        return
    attributes = await _attributes(call)
    allowed = allowed_origin(attributes, origin)
    if allowed is None:
        return
    exposed = dict.fromkeys(EXPOSED)
    for name, _ in response.headers:
        if name.startswith(("X-Container-Meta", "X-Object-Meta")):
            exposed[name.lower()] = None
    for name in attributes.get(EXPOSE_HEADERS, "").split():
        exposed[name.lower()] = None
    response.headers.append(("Access-Control-Expose-Headers", ", ".join(exposed)))
    response.headers.append(("Access-Control-Allow-Origin", allowed))
    if allowed != "*":
        response.headers.append(("Vary", "Origin"))
