"""IDs of deleted images, retained so that they are never reused (OSSN-0075)."""

from __future__ import annotations

import sqlalchemy as sa

from core.sql.columns import id_column, time_column
from imaged.tables.metadata import metadata

deleted_id = sa.Table("image_deleted_id", metadata, id_column(), time_column("deleted_us"))
