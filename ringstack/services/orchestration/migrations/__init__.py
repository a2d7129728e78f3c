"""Alembic migrations for stacks. A test checks that HEAD is the newest revision."""

from __future__ import annotations

from pathlib import Path

from core.sql.database import Schema
from ringstack.services.orchestration.tables import metadata

HEAD = "0007"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "stack_version", HEAD)
