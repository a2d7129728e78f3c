"""Declarative routes and the table that matches requests to them. Pure.

A route has a method, a path template such as `/v3/users/{user_id}`, a policy rule and a handler.
HEAD uses the GET route unless it has its own. The table distinguishes an unknown path (404) from an
unsupported method (405 with `Allow`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Generic, Literal, NamedTuple, TypeVar
from urllib.parse import unquote

from core.api.fault import Fault, bad_request
from core.api.microversion import Version

A = TypeVar("A")

# Special values for a route's rule. PUBLIC checks no token before the handler. OWN accepts any
# valid token, because the response contains only the caller's own data.
PUBLIC = "@public"
OWN = "@own"

ANY_VERSION: Version = (0, 0)
BODY_BYTES_MAX = 112 * 1024

Handler = Callable[[Any], Awaitable[Any]]


class Route(NamedTuple):
    """One operation of an API.

    Attributes:
        rule: A policy rule name, PUBLIC or OWN.
        success: The default status of a successful response.
        body: The type of the JSON body (see `core.api.validation`), or None if there is no body.
        since: The first microversion in which the route exists.
        streams: If set, the handler reads a body of any length from `call.request.body`.
        body_bytes_max: The maximum size of a body that is read for the handler.
        audit: The kind of audit event. With "change", every request except a GET or HEAD is
            recorded. "none" is for queries that use POST, metric samples and agent reports.
    """

    method: str
    path: str
    rule: str
    handler: Handler
    success: int = 200
    body: object = None
    since: Version = ANY_VERSION
    streams: bool = False
    body_bytes_max: int = BODY_BYTES_MAX
    audit: Literal["change", "login", "none"] = "change"


class Match(NamedTuple):
    """A matched route and the decoded values of its path variables."""

    route: Route
    variables: dict[str, str]


class _Node(Generic[A]):
    """A node in the trie of path segments."""

    __slots__ = ("fixed", "names", "routes", "variable")

    def __init__(self) -> None:
        self.fixed: dict[str, _Node[A]] = {}
        self.variable: _Node[A] | None = None
        self.routes: dict[str, Route] = {}
        self.names: dict[str, tuple[str, ...]] = {}


class RouteTable:
    """All routes of one API.

    `unimplemented` lists the path prefixes of documented extensions that are not implemented.
    """

    def __init__(self, routes: Iterable[Route], *, unimplemented: Iterable[str] = ()) -> None:
        self.routes = tuple(routes)
        self._unimplemented = tuple(f"{path.strip('/')}/" for path in unimplemented)
        self._root: _Node[Any] = _Node()
        for route in self.routes:
            self._add(route)

    def _add(self, route: Route) -> None:
        node = self._root
        names = []
        for segment in route.path.strip("/").split("/"):
            if segment.startswith("{"):
                names.append(segment[1:-1])
                node.variable = node.variable or _Node()
                node = node.variable
            else:
                node = node.fixed.setdefault(segment, _Node())
        assert route.method not in node.routes, f"{route.method} {route.path} is given twice"
        node.routes[route.method] = route
        node.names[route.method] = tuple(names)

    def find(self, method: str, path: str) -> Match:
        """Return the route for a method and a path that is still percent-encoded.

        Raises:
            Fault: 400 for a malformed path, 404 for an unknown one, 405 for an unsupported method,
                or 501 for an unimplemented extension.
        """
        if f"{path.strip('/')}/".startswith(self._unimplemented):
            raise Fault(501, "This API extension is not supported.")
        leaf = self._walk(self._root, path.strip("/").split("/"), 0, ())
        if leaf is None:
            raise Fault(404, "The resource could not be found.")
        node, values = leaf
        route = node.routes.get(method)
        if route is None and method == "HEAD":
            route = node.routes.get("GET")
        if route is None:
            methods = set(node.routes) | ({"HEAD"} if "GET" in node.routes else set())
            raise Fault(
                405,
                "The method is not allowed for the requested URL.",
                headers=(("Allow", ", ".join(sorted(methods))),),
            )
        return Match(route, dict(zip(node.names[route.method], values, strict=True)))

    def _walk(
        self, node: _Node[Any], segments: list[str], at: int, values: tuple[str, ...]
    ) -> tuple[_Node[Any], tuple[str, ...]] | None:
        if at == len(segments):
            return (node, values) if node.routes else None
        raw = segments[at]
        fixed = node.fixed.get(raw)
        if fixed is not None:
            leaf = self._walk(fixed, segments, at + 1, values)
            if leaf is not None:
                return leaf
        if node.variable is None or not raw:
            return None
        return self._walk(node.variable, segments, at + 1, (*values, decode_segment(raw)))


def decode_segment(segment: str) -> str:
    """Percent-decode a path segment or query value.

    Raises:
        Fault: 400 if the value is not UTF-8 or contains NUL.
    """
    try:
        value = unquote(segment, errors="strict")
    except UnicodeDecodeError:
        raise bad_request("The request target is not UTF-8.") from None
    if "\0" in value:
        raise bad_request("The request target contains a NUL character.")
    return value
