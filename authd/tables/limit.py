"""Tables for registered limits (defaults) and project or domain limits."""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.sql.table import Id, Indexed, Name, Text, define_table, reference


class RegisteredLimitRow(TypedDict):
    """The default limit of a service's resource."""

    # An absent region, project or domain is stored as "", so that the unique constraints apply.
    id: Id
    service_id: Indexed
    region_id: Name
    resource_name: Name
    default_limit: int
    description: Text | None


registered_limit = define_table(
    "identity_registered_limit",
    metadata,
    RegisteredLimitRow,
    sa.UniqueConstraint("service_id", "region_id", "resource_name"),
)


class LimitRow(TypedDict):
    """A project's or domain's override of a registered limit."""

    id: Id
    registered_limit_id: Annotated[str, reference("identity_registered_limit.id")]
    project_id: Indexed
    domain_id: Indexed
    resource_limit: int
    description: Text | None


limit = define_table(
    "identity_limit",
    metadata,
    LimitRow,
    sa.UniqueConstraint("registered_limit_id", "project_id", "domain_id"),
)
