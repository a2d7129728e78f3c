"""Policy statements: principals, actions, resources and conditions. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from core.aws.actions import ACTIONS
from core.aws.condition import Condition, all_of, any_of, negate
from core.aws.pattern import Context, Template, matches
from core.aws.principal import Principal, canonical_id, project_of

_USER_ID = re.compile(r"[0-9a-f]{32}([0-9a-f]{32})?\Z")


class Principals(NamedTuple):
    """The principals that a statement names.

    `accounts` holds project IDs, and `users` holds pairs of a project ID and a user name or ID.
    """

    wildcard: bool = False
    accounts: frozenset[str] = frozenset()
    users: frozenset[tuple[str, str]] = frozenset()
    canonical_ids: frozenset[str] = frozenset()
    services: frozenset[str] = frozenset()  # Such as `ec2.amazonaws.com`.
    federated: bool = False  # Federated principals, which never make requests here.
    roles: frozenset[tuple[str, str]] = frozenset()  # Same format as `users`.

    def matches_identity(self, principal: Principal) -> bool:
        """Return True if the principal is named individually or by `*`."""
        if self.wildcard or principal.service in self.services:
            return True
        if principal.role:
            names = {principal.role, principal.user_id}
            return any(
                (account_id, name) in self.roles
                for account_id in principal.accounts
                for name in names
            )
        if not self.users:
            return False
        names = {principal.user_id}
        if not _USER_ID.match(principal.user):
            names.add(principal.user)
        return any(
            (account_id, name) in self.users for account_id in principal.accounts for name in names
        )

    def matches_account(self, principal: Principal) -> bool:
        """Return True if the principal's account is named."""
        account = principal.account
        if not account:
            return False
        return not self.accounts.isdisjoint(principal.accounts) or (
            bool(self.canonical_ids) and canonical_id(account) in self.canonical_ids
        )

    def exempts(self, principal: Principal) -> bool:
        """Return True if this list, used as a `NotPrincipal` element, exempts `principal`.

        A listed account exempts all its users, unless the list also names individual users or roles
        of that account. Amazon requires the account to be listed beside those names, so in that
        case only the named users and roles are exempt.
        """
        if self.matches_identity(principal):
            return True
        account_ids = principal.accounts
        return self.matches_account(principal) and all(
            owner not in account_ids for owner, _ in self.users | self.roles
        )

    def includes_others(self, owner: str) -> bool:
        """Return True if a principal outside the account `owner` may be named."""
        project = project_of(owner)
        return (
            self.wildcard
            or bool(self.accounts - {project})
            or bool(self.canonical_ids - {canonical_id(owner)})
            or any(account != project for account, _ in self.users | self.roles)
        )


class Statement(NamedTuple):
    """One policy statement.

    `label` identifies it in messages, and each `not_*` flag marks the `Not` form of an element.
    """

    label: str
    allows: bool
    principals: Principals
    not_principals: bool
    actions: frozenset[str]
    resources: tuple[Template, ...]  # The part after `arn:aws:s3:::`.
    not_resources: bool
    conditions: tuple[Condition, ...]
    uses_object_tags: bool = False  # Derived from `condition_keys` when the policy is parsed.
    arn_resources: tuple[Template, ...] = ()  # The whole ARNs of roles, queues and topics.

    def covers(self, action: str, resource: str, context: Context) -> bool | None:
        """Return whether the statement matches an action, resource and context.

        `resource` is a bucket, `bucket/key` or the ARN of a role, queue or topic. Return None if
        the match is undecidable.
        """
        if action not in self.actions:
            return False
        patterns = self.resources if action in ACTIONS else self.arn_resources
        matched = any_of(self._matches_resource(pattern, resource, context) for pattern in patterns)
        if self.not_resources:
            matched = negate(matched)
        if matched is False:
            return False
        return all_of((matched, all_of(clause.evaluate(context) for clause in self.conditions)))

    def _matches_resource(self, template: Template, resource: str, context: Context) -> bool | None:
        """Match one resource pattern.

        An unresolved variable matches nothing in `Resource` and is undecidable in `NotResource`.
        """
        pattern = template.resolve(context)
        if pattern is None:
            return None if self.not_resources else False
        return matches(pattern, resource)

    def reads_tags(self, action: str) -> bool:
        """Return True if the statement needs the object's tags for this action."""
        return action in self.actions and self.uses_object_tags

    def condition_keys(self) -> Iterator[str]:
        """Yield the lower-case keys that the statement uses in conditions or variables."""
        values: list[object] = [*self.resources, *self.arn_resources]
        for entry in self.conditions:
            yield entry.key
            values += entry.values
        for value in values:
            if isinstance(value, Template):
                yield from (variable.key for variable in value.variables)
