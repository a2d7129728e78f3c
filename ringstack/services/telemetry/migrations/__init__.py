"""Alembic migrations for telemetry. HEAD is the newest revision, which a test verifies."""

from __future__ import annotations

from pathlib import Path

from core.sql.database import Schema
from ringstack.services.telemetry.tables import metadata

HEAD = "0002"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "meter_version", HEAD)
