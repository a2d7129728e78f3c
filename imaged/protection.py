"""Role-based protection of image properties. Pure.

As in Glance, the first rule whose pattern matches the whole name decides which roles may create,
read, update and delete the property. `@` allows all roles and `!` allows none. If rules exist, a
property that matches none is inaccessible. Without rules, everything is allowed.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

import msgspec

ALL_ROLES, NO_ROLES = "@", "!"
VERBS = ("create", "read", "update", "delete")


class PropertyRule(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Regular expression for property names, with the roles allowed for each verb."""

    pattern: str
    create: tuple[str, ...] = (NO_ROLES,)
    read: tuple[str, ...] = (NO_ROLES,)
    update: tuple[str, ...] = (NO_ROLES,)
    delete: tuple[str, ...] = (NO_ROLES,)


def check_rules(rules: Iterable[PropertyRule]) -> None:
    """Raise ValueError if a rule's pattern is not a valid regular expression."""
    for rule in rules:
        try:
            re.compile(rule.pattern)
        except re.error as error:
            raise ValueError(
                f"{rule.pattern!r} is not a valid regular expression: {error}"
            ) from None


def is_allowed(rules: Sequence[PropertyRule], verb: str, name: str, roles: Iterable[str]) -> bool:
    """Return True if the roles allow `verb` (one of VERBS) on the named property."""
    if not rules:
        return True
    for rule in rules:
        if re.fullmatch(rule.pattern, name):
            allowed = getattr(rule, verb)
            return NO_ROLES not in allowed and (
                ALL_ROLES in allowed or bool(set(allowed) & {*roles})
            )
    return False
