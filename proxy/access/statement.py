"""A statement of a policy: whom it names, and what on which resources under which circumstances. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from proxy.access.condition import Condition, all_of, any_of, opposite
from proxy.access.pattern import Context, Template, matches
from proxy.access.principal import Principal, canonical_id, project_of

_USER_ID = re.compile(r"[0-9a-f]{32}([0-9a-f]{32})?\Z")


class Principals(NamedTuple):
    """Whom a statement names. `accounts` are project ids, `users` pairs of a project id and a name or id."""

    everybody: bool = False
    accounts: frozenset[str] = frozenset()
    users: frozenset[tuple[str, str]] = frozenset()
    canonical_ids: frozenset[str] = frozenset()
    services: bool = False  # of Amazon's, which never ask here
    federated: bool = False  # likewise
    roles: frozenset[tuple[str, str]] = frozenset()  # as `users`

    def name_person(self, principal: Principal) -> bool:
        """Whether they name somebody as a person, or as one of everybody."""
        if self.everybody:
            return True
        if principal.role:
            names = {principal.role, principal.user_id}
            return any((one, name) in self.roles for one in principal.accounts for name in names)
        if not self.users:
            return False
        names = {principal.user_id}
        if not _USER_ID.match(principal.user):
            names.add(principal.user)
        return any((one, name) in self.users for one in principal.accounts for name in names)

    def name_account(self, principal: Principal) -> bool:
        """Whether they name the account that somebody works in."""
        account = principal.account
        if not account:
            return False
        return not self.accounts.isdisjoint(principal.accounts) or (
            bool(self.canonical_ids) and canonical_id(account) in self.canonical_ids
        )

    def spare(self, principal: Principal) -> bool:
        """Whether somebody is excepted where these are the `NotPrincipal`.

        An account beside users of its own only completes their names, as Amazon asks for it.
        """
        if self.name_person(principal):
            return True
        own = principal.accounts
        return self.name_account(principal) and all(
            owner not in own for owner, _ in self.users | self.roles
        )

    def name_others(self, owner: str) -> bool:
        """Whether they may name anybody outside of an account."""
        project = project_of(owner)
        return (
            self.everybody
            or bool(self.accounts - {project})
            or bool(self.canonical_ids - {canonical_id(owner)})
            or any(account != project for account, _ in self.users | self.roles)
        )


class Statement(NamedTuple):
    """One statement. `label` names it to a person. `but_*`: the elements say what it is not about."""

    label: str
    allows: bool
    principals: Principals
    but_principals: bool
    actions: frozenset[str]
    resources: tuple[Template, ...]  # below `arn:aws:s3:::`
    but_resources: bool
    conditions: tuple[Condition, ...]
    uses_object_tags: bool = False  # derived from `condition_keys` when the policy is parsed

    def covers(self, action: str, resource: str, context: Context) -> bool | None:
        """Whether it is about this action on a bucket or on `bucket/key`, under these circumstances; None when nobody can say."""
        if action not in self.actions:
            return False
        found = any_of(self._names(pattern, resource, context) for pattern in self.resources)
        if self.but_resources:
            found = opposite(found)
        if found is False:
            return False
        return all_of((found, all_of(one.holds(context) for one in self.conditions)))

    def _names(self, template: Template, resource: str, context: Context) -> bool | None:
        """A variable without a value names nothing, and nothing that could be excepted either."""
        pattern = template.resolve(context)
        if pattern is None:
            return None if self.but_resources else False
        return matches(pattern, resource)

    def reads_tags(self, action: str) -> bool:
        """Whether it needs to know the object's tags for this action."""
        return action in self.actions and self.uses_object_tags

    def condition_keys(self) -> Iterator[str]:
        """Yield the lower-case keys that the statement uses, in conditions or as variables."""
        values: list[object] = [*self.resources]
        for entry in self.conditions:
            yield entry.key
            values += entry.values
        for value in values:
            if isinstance(value, Template):
                yield from (variable.key for variable in value.variables)
