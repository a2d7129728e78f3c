"""Shared SQLAlchemy metadata. All identity table names start with `identity_`."""

from __future__ import annotations

from core.sql.table import new_metadata

metadata = new_metadata()
