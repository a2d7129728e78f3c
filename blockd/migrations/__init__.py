"""Alembic migrations of block storage. HEAD is the newest revision; a test keeps it true."""

from __future__ import annotations

from pathlib import Path

from blockd.tables import metadata
from core.sql.database import Schema

HEAD = "0004"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "block_version", HEAD)
