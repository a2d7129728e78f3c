"""Alembic migrations for block storage. HEAD is the latest revision, which a test verifies."""

from __future__ import annotations

from pathlib import Path

from blockd.tables import metadata
from core.sql.database import Schema

HEAD = "0006"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "block_version", HEAD)
