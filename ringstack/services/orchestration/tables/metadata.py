"""SQLAlchemy metadata that holds all orchestration tables."""

from __future__ import annotations

from core.sql.table import new_metadata

metadata = new_metadata()
