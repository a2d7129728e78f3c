"""The Alembic environment script."""

from __future__ import annotations

from authd.tables import metadata
from core.sql.migration import run_revisions

run_revisions(metadata)
