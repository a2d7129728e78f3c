"""Alembic environment script for stackd."""

from __future__ import annotations

from core.sql.migration import run_revisions
from stackd.tables import metadata

run_revisions(metadata)
