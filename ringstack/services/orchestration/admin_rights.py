"""Rules for when a stack may use administrator rights. Pure.

A stack uses administrator rights only if administrators supplied all of its inputs. If any other
user contributed, the stack runs with member rights.
"""

from __future__ import annotations

from collections.abc import Iterable

from core.auth.identity import Identity
from ringstack.services.orchestration.tables.documents import StoredDefinition
from ringstack.services.orchestration.tables.stack import StackRow

Admins = tuple[str, ...]  # User IDs.
# Resource data key, set if no administrator has confirmed that the resource belongs to the stack.
MEMBER_SUPPLIED = "lent"


def contributing_admins(identity: Identity, project_id: str, *others: Iterable[str]) -> Admins:
    """Return the IDs of all users that supplied a stack's inputs, if all are administrators.

    The users are the caller and the members of `others`. Each item of `others` lists the
    administrators that supplied an earlier input, and is empty if a non-administrator contributed
    to that input.

    The result is empty if the caller is not an administrator of the project, or if any item of
    `others` is empty.
    """
    is_admin = "admin" in identity.roles and identity.project_id == project_id
    earlier_groups = [{str(user_id) for user_id in contributors} for contributors in others]
    if not is_admin or not all(earlier_groups):
        return ()
    return tuple(sorted({identity.user_id}.union(*earlier_groups)))


def hides_values_from(definition: StoredDefinition, identity: Identity, project_id: str) -> bool:
    """Return True if the caller may not see the hidden values that an administrator supplied.

    An example is the password of a user that the stack creates. Project administrators see them.
    """
    return bool(definition.get("hiders")) and not contributing_admins(identity, project_id)


def admins_of(stack: StackRow) -> Admins:
    """Return the IDs of the administrators whose rights the stack's current operation uses.

    The result is empty if a non-administrator contributed to the operation.
    """
    if stack["action"] == "DELETE":
        return tuple(stack["definition"].get("removers") or ())
    return tuple(stack["definition"].get("admins") or ())
