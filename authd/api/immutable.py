"""The `immutable` option, which blocks updates and deletion.

It applies to domains, projects and roles.
"""

from __future__ import annotations

from typing import TypedDict

from authd.tables.project import ProjectRow, ResourceOptions
from authd.tables.role import RoleRow
from core.api.fault import forbidden
from core.api.validation import closed


@closed
class OptionChanges(TypedDict, total=False):
    """The `options` attribute of a request. None removes an option."""

    immutable: bool | None


class _Changes(TypedDict, total=False):
    options: OptionChanges


def check_update(kind: str, row: ProjectRow | RoleRow, changes: _Changes) -> None:
    """Raise a 403 Fault if the resource is immutable, unless the update only unsets `immutable`."""
    if row["options"].get("immutable") is not True:
        return
    only_clears_option = (
        set(changes) == {"options"} and changes["options"].get("immutable", True) is not True
    )
    if not only_clears_option:
        raise forbidden(f"The {kind} {row['id']} is immutable: set that option to false first.")


def check_delete(kind: str, row: ProjectRow | RoleRow) -> None:
    """Reject the deletion of an immutable resource."""
    if row["options"].get("immutable") is True:
        raise forbidden(f"The {kind} {row['id']} is immutable: set that option to false first.")


def merge_options(old: ResourceOptions, changes: OptionChanges) -> ResourceOptions:
    """Return the options with `changes` applied. A null value removes an option."""
    immutable = changes.get("immutable", old.get("immutable"))
    return {} if immutable is None else {"immutable": immutable}
