"""Alembic environment script."""

from __future__ import annotations

from blockd.tables import metadata
from core.sql.migration import run_revisions

run_revisions(metadata)
