"""Alembic migrations of the image service. A test checks that HEAD is the latest revision."""

from __future__ import annotations

from pathlib import Path

from core.sql.database import Schema
from imaged.tables import metadata

HEAD = "0004"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "image_version", HEAD)
