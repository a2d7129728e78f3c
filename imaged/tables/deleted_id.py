"""IDs of deleted images, retained so that they are never reused (OSSN-0075)."""

from __future__ import annotations

from typing import TypedDict

from core.sql.table import Id, define_table
from imaged.tables.metadata import metadata


class DeletedIdRow(TypedDict):
    """The ID of an image that has been removed."""

    id: Id
    deleted_us: int


deleted_id = define_table("image_deleted_id", metadata, DeletedIdRow)
