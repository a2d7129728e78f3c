"""Tables for groups and their memberships."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.sql.table import Id, Indexed, Name, Text, define_table, reference


class GroupRow(TypedDict):
    """A row of `identity_group`."""

    id: Id
    domain_id: Indexed
    name: Name
    description: Text
    extra: Any


group = define_table(
    "identity_group",
    metadata,
    GroupRow,
    sa.UniqueConstraint("domain_id", "name"),
)


class MembershipRow(TypedDict):
    """A row of `identity_membership`."""

    group_id: Annotated[str, reference("identity_group.id", primary_key=True)]
    user_id: Annotated[str, reference("identity_user.id", primary_key=True, index=True)]


membership = define_table("identity_membership", metadata, MembershipRow)
