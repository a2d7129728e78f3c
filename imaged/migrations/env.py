"""Alembic environment script."""

from __future__ import annotations

from core.sql.migration import run_revisions
from imaged.tables import metadata

run_revisions(metadata)
