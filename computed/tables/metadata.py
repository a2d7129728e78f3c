"""SQLAlchemy metadata shared by the compute tables, all named `compute_*`."""

from __future__ import annotations

from core.sql.table import new_metadata

metadata = new_metadata()
