"""Tables for trusts, by which a trustor delegates project roles to a trustee."""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.json_types import JsonObject
from core.sql.table import Id, Indexed, column, define_table, reference


class TrustRow(TypedDict):
    """A delegation from a trustor to a trustee."""

    id: Id
    trustor_user_id: Annotated[str, reference("identity_user.id", index=True)]
    trustee_user_id: Annotated[str, reference("identity_user.id", index=True)]
    project_id: Indexed | None
    impersonation: bool
    remaining_uses: Annotated[int | None, column(sa.Integer())]
    redelegation_count: Annotated[int, column(sa.Integer())]
    redelegated_trust_id: Annotated[str | None, reference("identity_trust.id", index=True)]
    created_us: int
    expires_us: int | None
    extra: JsonObject


trust = define_table("identity_trust", metadata, TrustRow)


class TrustRoleRow(TypedDict):
    """A role that a trust delegates."""

    trust_id: Annotated[str, reference("identity_trust.id", primary_key=True)]
    role_id: Annotated[str, reference("identity_role.id", primary_key=True)]


trust_role = define_table("identity_trust_role", metadata, TrustRoleRow)
