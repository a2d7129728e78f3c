"""Tables for global roles (domain ""), domain roles and inference rules."""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from authd.tables.metadata import metadata
from authd.tables.project import ResourceOptions
from core.json_types import JsonObject
from core.sql.table import Id, Name, Text, define_table, reference


class RoleRow(TypedDict):
    """A global or domain-specific role."""

    id: Id
    domain_id: str
    name: Name
    description: Text | None
    options: ResourceOptions
    extra: JsonObject


role = define_table("identity_role", metadata, RoleRow, sa.UniqueConstraint("domain_id", "name"))


class ImpliedRoleRow(TypedDict):
    """An inference rule: the prior role implies another role."""

    prior_role_id: Annotated[str, reference("identity_role.id", primary_key=True)]
    implied_role_id: Annotated[str, reference("identity_role.id", primary_key=True)]


implied_role = define_table("identity_implied_role", metadata, ImpliedRoleRow)
