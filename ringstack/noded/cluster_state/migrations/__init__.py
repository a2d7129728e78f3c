"""Alembic migrations for the cluster state. HEAD is the newest revision, which a test verifies."""

from __future__ import annotations

from pathlib import Path

from core.sql.database import Schema
from ringstack.noded.cluster_state.tables import metadata

HEAD = "0001"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "cluster_version", HEAD)
