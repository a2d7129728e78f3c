"""Alembic environment script for the compute tables."""

from __future__ import annotations

from computed.tables import metadata
from core.sql.migration import run_revisions

run_revisions(metadata)
