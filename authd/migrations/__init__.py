"""Alembic migrations of the identity service. A test checks that HEAD is the newest revision."""

from __future__ import annotations

from pathlib import Path

from authd.tables import metadata
from core.sql.database import Schema

HEAD = "0011"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "identity_version", HEAD)
