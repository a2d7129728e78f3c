"""Alembic migrations of orchestration. HEAD is the newest revision; a test keeps it true."""

from __future__ import annotations

from pathlib import Path

from core.sql.database import Schema
from stackd.tables import metadata

HEAD = "0006"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "stack_version", HEAD)
