"""The schema of the queue service. HEAD is the latest revision in `versions/`."""

from __future__ import annotations

from pathlib import Path

from core.sql.database import Schema
from ringstack.services.queues.control_plane.tables import metadata

HEAD = "0001"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "messaging_version", HEAD)
