"""The schema of the database service. HEAD is the latest revision in `versions/`."""

from pathlib import Path

from core.sql.database import Schema
from ringstack.services.database.tables import metadata

HEAD = "0002"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "database_version", HEAD)
