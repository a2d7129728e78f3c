"""Tables for groups and their memberships."""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.json_types import JsonObject
from core.sql.table import Id, Indexed, Name, Text, define_table, reference


class GroupRow(TypedDict):
    """A group of users in a domain."""

    id: Id
    domain_id: Indexed
    name: Name
    description: Text
    extra: JsonObject


group = define_table("identity_group", metadata, GroupRow, sa.UniqueConstraint("domain_id", "name"))


class MembershipRow(TypedDict):
    """The membership of a user in a group."""

    group_id: Annotated[str, reference("identity_group.id", primary_key=True)]
    user_id: Annotated[str, reference("identity_user.id", primary_key=True, index=True)]


membership = define_table("identity_membership", metadata, MembershipRow)
