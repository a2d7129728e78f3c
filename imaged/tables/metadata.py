"""SQLAlchemy metadata for the image service's tables, whose prefix is `image_`."""

from __future__ import annotations

from core.sql.table import new_metadata

metadata = new_metadata()
