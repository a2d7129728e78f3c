"""For whom something is done, and what he may: the part of a request that services hand to each other.

A service asks its own policy. So what is done for a request in another service of the cloud gets the same identity under that
service's rules (`under`), and what a service does for itself gets the service's own (`elevated`), never the caller's rights by accident.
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

NOTHING: Mapping[str, Any] = MappingProxyType({})
JUDGED_MAX = 1000


class RequestContext:
    """An identity under the policy of one service. `rule` is the one that `allow` asks when none is named."""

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
        self.absence_is_open = False  # who may not see a thing may still learn that it is not there
        self.known: dict[
            tuple[str, str], dict[str, Any]
        ] = {}  # rows looked up for it, by kind and id
        self._judged: dict[str, bool] = {}
        self._policy = policy
        self._identity = identity

    def under(self, policy: Policy, rule: str = OWN) -> RequestContext:
        """The same caller in another service, which knows one form of everything: the newest."""
        return RequestContext(policy, self._identity, rule=rule, request_id=self.request_id)

    def elevated(self, policy: Policy) -> RequestContext:
        """What a service does itself to answer this request."""
        return RequestContext(policy, SERVICE, request_id=self.request_id)

    @property
    def identity(self) -> Identity:
        """The caller. Raises Fault 401 when there was no token."""
        if self._identity is None:
            raise unauthorized()
        return self._identity

    @property
    def anonymous(self) -> bool:
        """No token came with it."""
        return self._identity is None

    def may(self, rule: str, of: Mapping[str, Any] = NOTHING, **target: Any) -> bool:
        """Whether the caller passes a rule for a target. A request asks policy once about the same: lists ask for each row."""
        about = f"{rule} {of!r} {target!r}"
        found = self._judged.get(about)
        if found is None:
            facts = {**self.variables, "target": dict(target), **of}
            found = self._policy.allows(rule, self.identity, facts)
            if len(self._judged) < JUDGED_MAX:
                self._judged[about] = found
        return found

    def allow(
        self, rule: str | None = None, of: Mapping[str, Any] = NOTHING, **target: Any
    ) -> None:
        """Pass the request's rule (or another) for a target, or raise Fault 403.

        `target` becomes `%(target.<name>.<attribute>)s` of the rule; path variables are `%(<name>)s`, and so are the
        attributes of what the rule is about (`of`), which come first.
        """
        name = rule or self.rule
        if not self.may(name, of, **target):
            raise forbidden(f"You are not authorized to perform the requested action: {name}.")
        self.allowed = True

    def may_know_absence(self) -> bool:
        """Whether the caller may learn that something is not there: as what is there, with nothing of it to go by."""
        return self.allowed or self.absence_is_open or self.may(self.rule)
