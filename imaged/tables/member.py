"""Table of the projects that an image is shared with, and their member status."""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from core.sql.table import Id, Name, column, define_table, reference
from imaged.tables.metadata import metadata


class MemberRow(TypedDict):
    """A project's membership of a shared image."""

    id: Id
    image_id: Annotated[str, reference("image_image.id")]
    member_id: Name
    status: Annotated[str, column(32)]
    created_us: int
    updated_us: int


member = define_table(
    "image_member",
    metadata,
    MemberRow,
    sa.UniqueConstraint("image_id", "member_id"),
    sa.Index(None, "member_id"),
)
