"""Alembic migrations for networking. HEAD is the newest revision, which a test verifies."""

from __future__ import annotations

from pathlib import Path

from core.sql.database import Schema
from networkd.tables import metadata

HEAD = "0010"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "network_version", HEAD)
