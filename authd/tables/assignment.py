"""Table of role grants, one per row.

An inherited grant applies only to the descendants of its target.
"""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.sql.table import Id, column, define_table, reference


class AssignmentRow(TypedDict):
    """The grant of a role to a user or group on a project, a domain or the system."""

    # actor: "user" or "group"; target: "project", "domain" or "system" (target_id "system").
    actor: Annotated[str, column(8, primary_key=True)]
    actor_id: Id
    target: Annotated[str, column(8, primary_key=True)]
    target_id: Id
    role_id: Annotated[str, reference("identity_role.id", primary_key=True)]
    inherited: Annotated[bool, column(primary_key=True)]


assignment = define_table(
    "identity_assignment",
    metadata,
    AssignmentRow,
    sa.Index("ix_identity_assignment_target", "target", "target_id"),
)
