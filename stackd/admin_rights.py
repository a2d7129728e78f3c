"""Whose administrator's rights a stack may use: those of who gave all that is used of it. Pure.

A stack acts as administrators only for what they have said themselves: whatever anybody else had a part in is worked on with a member's rights.
"""

from __future__ import annotations

from collections.abc import Iterable

from core.auth.identity import Identity
from core.sql.rows import Row

Admins = tuple[str, ...]  # ids of users
LENT = "lent"  # in a resource's data: no administrator has said that it is the stack's


def givers(identity: Identity, project_id: str, *others: Iterable[str]) -> Admins:
    """Administrators of a project who ask for something, with those who gave parts of it before; none when anybody else had a part."""
    is_admin = "admin" in identity.roles and identity.project_id == project_id
    before = [{str(one) for one in several} for several in others]
    if not is_admin or not all(before):
        return ()
    return tuple(sorted({identity.user_id}.union(*before)))


def is_closed(wanted: Row, identity: Identity, project_id: str) -> bool:
    """Whether a stack, as it is stored, hides something from somebody: an administrator's does from who is none, passwords of users for example."""
    return bool(wanted.get("hiders")) and not givers(identity, project_id)


def admins_of(stack: Row) -> Admins:
    """Administrators for whom a stack does what it is just doing; none when it does that for somebody else."""
    part = "removers" if stack["action"] == "DELETE" else "admins"
    return tuple(stack["wanted"].get(part) or ())
