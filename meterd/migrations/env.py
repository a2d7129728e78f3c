"""Alembic entry point for the telemetry migrations."""

from __future__ import annotations

from core.sql.migration import run_revisions
from meterd.tables import metadata

run_revisions(metadata)
