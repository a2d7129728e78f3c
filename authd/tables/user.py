"""Tables for users and passwords.

Only the newest password is valid; older ones serve the password history rule.
"""

from __future__ import annotations

from typing import Annotated, Any, NotRequired, TypedDict

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.sql.table import Id, Indexed, Name, column, define_table, reference


class UserRow(TypedDict):
    """A row of `identity_user`."""

    id: Id
    domain_id: Indexed
    name: Name
    enabled: bool
    default_project_id: str | None
    options: Any
    extra: Any
    created_us: int
    active_us: int
    failed_count: Annotated[int, column(sa.Integer())]
    failed_us: int


user = define_table(
    "identity_user",
    metadata,
    UserRow,
    sa.UniqueConstraint("domain_id", "name"),
)


class PasswordRow(TypedDict):
    """A row of `identity_password`."""

    id: NotRequired[Annotated[int, column(sa.Integer(), primary_key=True, autoincrement=True)]]
    user_id: Annotated[str, reference("identity_user.id", index=True)]
    hash: Name
    created_us: int
    expires_us: int | None
    self_service: bool


password = define_table("identity_password", metadata, PasswordRow)
