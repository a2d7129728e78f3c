"""Role-based protection of image properties. Pure.

As in Glance, the first rule whose pattern matches the whole name decides which roles may create,
read, update and delete the property. `@` allows all roles and `!` allows none. If rules exist, a
property that matches none is inaccessible. Without rules, everything is allowed.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from core.settings.image import ALL_ROLES, NO_ROLES, PropertyRule

VERBS = ("create", "read", "update", "delete")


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
