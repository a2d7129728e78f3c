"""The `immutable` option, which blocks updates and deletion.

It applies to domains, projects and roles.
"""

from __future__ import annotations

from typing import Any

from core.api.fault import forbidden
from core.api.schema import ObjectSchema, boolean, nullable
from core.sql.rows import Row

OPTIONS = ObjectSchema({"immutable": nullable(boolean)}, more=False)


def check_update(kind: str, row: Row, changes: dict[str, Any]) -> None:
    """Raise a 403 Fault if the resource is immutable, unless the update only unsets `immutable`."""
    if row["options"].get("immutable") is not True:
        return
    only_clears_option = (
        set(changes) == {"options"} and changes["options"].get("immutable", True) is not True
    )
    if not only_clears_option:
        raise forbidden(f"The {kind} {row['id']} is immutable: set that option to false first.")


def check_delete(kind: str, row: Row) -> None:
    """Reject the deletion of an immutable resource."""
    if row["options"].get("immutable") is True:
        raise forbidden(f"The {kind} {row['id']} is immutable: set that option to false first.")


def merge_options(old: dict[str, Any], changes: dict[str, Any]) -> dict[str, Any]:
    """Return the options with `changes` applied. A null value removes an option."""
    options = {**old, **changes}
    return {name: value for name, value in options.items() if value is not None}
