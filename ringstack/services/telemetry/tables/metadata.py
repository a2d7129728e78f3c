"""The SQLAlchemy metadata of all telemetry tables."""

from __future__ import annotations

from core.sql.table import new_metadata

metadata = new_metadata()
