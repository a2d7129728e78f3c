"""The schema of the queue service. HEAD is the latest revision in `versions/`."""

from __future__ import annotations

from pathlib import Path

from apid.messaging.tables import metadata
from core.sql.database import Schema

HEAD = "0001"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "messaging_version", HEAD)
