"""Tables for users and passwords.

Only the newest password is valid; older ones serve the password history rule.
"""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.api.fields import UNIQUE
from core.api.validation import closed, length
from core.json_types import JsonObject
from core.sql.table import Id, Indexed, Name, column, define_table, reference

MfaRule = Annotated[list[Annotated[str, length(1, 64)]], length(1), UNIQUE]  # Method names.


@closed
class UserOptions(TypedDict, total=False):
    """The options of a user. None appears only in requests, where it removes an option."""

    ignore_change_password_upon_first_use: bool | None
    ignore_password_expiry: bool | None
    ignore_lockout_failure_attempts: bool | None
    ignore_user_inactivity: bool | None
    lock_password: bool | None
    multi_factor_auth_enabled: bool | None
    multi_factor_auth_rules: list[MfaRule] | None


class UserRow(TypedDict):
    """A user, with the state of the lockout and inactivity rules."""

    id: Id
    domain_id: Indexed
    name: Name
    enabled: bool
    default_project_id: str | None
    options: UserOptions
    extra: JsonObject
    created_us: int
    active_us: int
    failed_count: Annotated[int, column(sa.Integer())]
    failed_us: int


user = define_table("identity_user", metadata, UserRow, sa.UniqueConstraint("domain_id", "name"))


class PasswordRow(TypedDict):
    """The hash of a user's current or earlier password."""

    id: NotRequired[Annotated[int, column(sa.Integer(), primary_key=True, autoincrement=True)]]
    user_id: Annotated[str, reference("identity_user.id", index=True)]
    hash: Name
    created_us: int
    expires_us: int | None
    self_service: bool


password = define_table("identity_password", metadata, PasswordRow)
