"""The request and response objects that API handlers work with.

A handler receives an `ApiRequest` and calls `allow` with the policy target. It returns a body, an
`ApiResponse` or None.
"""

from __future__ import annotations

from typing import Any, NamedTuple, cast

from core.api.context import RequestContext
from core.api.microversion import Version
from core.api.query import Query
from core.api.route import ANY_VERSION, Route
from core.api.validation import T, validate
from core.auth.identity import Identity
from core.auth.policy import Policy
from core.http.server import Request


class ApiResponse(NamedTuple):
    """A handler's response.

    `body` is encoded as JSON unless it is None, bytes, or an iterator that yields `length` bytes.
    """

    body: Any = None
    status: int = 0  # 0 means the route's success status.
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
        self.base = base  # Public base URL of the API, without a trailing slash.
        self.query = Query(request.query)
        self.body: dict[str, Any] = {}
        self._body_type: object = None
        self._validated: object = None
        self.raw = b""  # The undecoded body.

    def validate_body(self, body_type: Any, key: str | None = None) -> None:
        """Validate the body, or only its value under `key`, for `body_as`; or raise Fault 400."""
        value = self.body if key is None else self.body[key]
        validated = validate(value, body_type, key or "", self.microversion)
        wrapped_key, self._body_type = getattr(body_type, "wraps", (None, body_type))
        self._validated = validated[wrapped_key] if wrapped_key else validated

    def body_as(self, body_type: type[T]) -> T:
        """Return the validated body of the route, or the validated arguments of the action.

        `body_type` must be the type that the route or action declares, or the type that it has
        `wrapped`.
        """
        assert body_type == self._body_type, f"the route does not declare {body_type}"
        return cast("T", self._validated)

    def url(self, *segments: str) -> str:
        """Return the public URL of a path in this API."""
        return "/".join((self.base, *segments))
