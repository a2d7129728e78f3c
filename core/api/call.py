"""One request on its way through an API: what was matched, who asks, and the gate of policy.

A handler gets the call, asks `allow` with what the rule is about, and returns a body, an Answer or None.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from core.api.context import RequestContext
from core.api.microversion import Version
from core.api.query import Query
from core.api.route import ANY_VERSION, Route
from core.auth.identity import Identity
from core.auth.policy import Policy
from core.http.server import Request


class ApiResponse(NamedTuple):
    """A response: `body` is encoded as JSON unless it is None, bytes or an iterator of `length` bytes."""

    body: Any = None
    status: int = 0  # 0: the route's own
    headers: tuple[tuple[str, str], ...] = ()
    length: int | None = None


class ApiRequest(RequestContext):
    """A request that has been routed and authenticated."""

    def __init__(
        self,
        request: Request,
        route: Route,
        *,
        variables: dict[str, str],
        base: str,
        policy: Policy,
        identity: Identity | None,
        microversion: Version = ANY_VERSION,
    ) -> None:
        super().__init__(
            policy,
            identity,
            rule=route.rule,
            request_id=request.context.get("id", ""),
            variables=variables,
            microversion=microversion,
        )
        self.request = request
        self.route = route
        self.base = base  # public address of the API, without a slash at the end
        self.query = Query(request.query)
        self.body: dict[str, Any] = {}
        self.raw = b""  # the body as it came

    def part(self, name: str) -> dict[str, Any]:
        """The object under the body's one key, already checked by the route's shape."""
        found: dict[str, Any] = self.body[name]
        return found

    def url(self, *segments: str) -> str:
        """Public address of something in this API."""
        return "/".join((self.base, *segments))
