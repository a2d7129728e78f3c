"""Alembic entry point for the networking migrations."""

from __future__ import annotations

from core.sql.migration import run_revisions
from networkd.tables import metadata

run_revisions(metadata)
