"""The schema of managed guests. HEAD is the latest revision in `versions/`."""

from pathlib import Path

from core.sql.database import Schema
from ringstack.services.managed_guests.tables import metadata

HEAD = "0001"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "guest_version", HEAD)
