"""The request context: the caller's identity and its policy checks.

Each service checks its own policy. A call into another service keeps the identity but uses that
service's rules (`with_policy`). A service acting for itself uses the service identity (`elevated`),
so it never uses the caller's rights by accident.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any

from core.api.fault import forbidden, unauthorized
from core.api.microversion import Version
from core.api.route import ANY_VERSION, OWN, PUBLIC
from core.auth.identity import Identity
from core.auth.policy import Policy
from core.auth.service_token import SERVICE

EMPTY_TARGET: Mapping[str, Any] = MappingProxyType({})
DECISION_CACHE_MAX = 1000


class RequestContext:
    """A caller's identity, with the service policy that authorizes the caller's request.

    `rule` names the policy rule that `allow` enforces by default.
    """

    def __init__(
        self,
        policy: Policy,
        identity: Identity | None,
        *,
        rule: str = OWN,
        request_id: str = "",
        variables: dict[str, str] | None = None,
        microversion: Version = ANY_VERSION,
    ) -> None:
        self.rule = rule
        self.request_id = request_id
        self.variables = variables or {}
        self.microversion = microversion
        self.allowed = rule in {PUBLIC, OWN}
        self.not_found_is_public = False  # If set, a caller without access may still get a 404.
        self.row_cache: dict[tuple[str, str], object] = {}  # Rows, by kind and ID.
        self._decisions: dict[str, bool] = {}
        self.policy = policy
        self._identity = identity

    def with_policy(self, policy: Policy, rule: str = OWN) -> RequestContext:
        """Return a context for the same caller under another service's policy.

        The new context uses the newest microversion.
        """
        return RequestContext(policy, self._identity, rule=rule, request_id=self.request_id)

    def elevated(self, policy: Policy) -> RequestContext:
        """Return a context with the service's own identity and this request's ID."""
        return RequestContext(policy, SERVICE, request_id=self.request_id)

    @property
    def identity(self) -> Identity:
        """The caller's identity; raises Fault 401 if the request had no token."""
        if self._identity is None:
            raise unauthorized()
        return self._identity

    @property
    def anonymous(self) -> bool:
        """True if the request had no token."""
        return self._identity is None

    def is_allowed(self, rule: str, of: Mapping[str, Any] = EMPTY_TARGET, **target: Any) -> bool:
        """Return True if the caller passes a policy rule for a target.

        Results are cached per request, because lists check the same rule for each row.
        """
        cache_key = f"{rule} {of!r} {target!r}"
        is_allowed = self._decisions.get(cache_key)
        if is_allowed is None:
            facts = {**self.variables, "target": dict(target), **of}
            is_allowed = self.policy.allows(rule, self.identity, facts)
            if len(self._decisions) < DECISION_CACHE_MAX:
                self._decisions[cache_key] = is_allowed
        return is_allowed

    def allow(
        self, rule: str | None = None, of: Mapping[str, Any] = EMPTY_TARGET, **target: Any
    ) -> None:
        """Enforce a policy rule, and raise Fault 403 if it denies the request.

        Args:
            rule: The rule's name. It defaults to the request's rule.
            of: The resource's attributes, which a rule reads as `%(<name>)s`. Path variables are
                read the same way, but an attribute overrides a variable of the same name.
            target: Named objects, which a rule reads as `%(target.<name>.<attribute>)s`.
        """
        name = rule or self.rule
        if not self.is_allowed(name, of, **target):
            raise forbidden(f"You are not authorized to perform the requested action: {name}.")
        self.allowed = True

    def may_see_not_found(self) -> bool:
        """Return True if the caller may get a 404 instead of a 403 for a missing resource.

        This is the case if the request has already passed a policy check, if the handler set
        `not_found_is_public`, or if the request's rule passes without any resource attributes.
        """
        return self.allowed or self.not_found_is_public or self.is_allowed(self.rule)
