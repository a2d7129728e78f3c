"""Tables for global roles (domain ""), domain roles and inference rules."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.sql.table import Id, Name, Text, define_table, reference


class RoleRow(TypedDict):
    """A row of `identity_role`."""

    id: Id
    domain_id: str
    name: Name
    description: Text | None
    options: Any
    extra: Any


role = define_table(
    "identity_role",
    metadata,
    RoleRow,
    sa.UniqueConstraint("domain_id", "name"),
)


class ImpliedRoleRow(TypedDict):
    """A row of `identity_implied_role`."""

    prior_role_id: Annotated[str, reference("identity_role.id", primary_key=True)]
    implied_role_id: Annotated[str, reference("identity_role.id", primary_key=True)]


implied_role = define_table("identity_implied_role", metadata, ImpliedRoleRow)
