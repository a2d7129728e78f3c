"""SQLAlchemy metadata for the block storage tables, all prefixed with `block_`."""

from __future__ import annotations

from core.sql.table import new_metadata

metadata = new_metadata()
