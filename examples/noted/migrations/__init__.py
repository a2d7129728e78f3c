"""The schema of the journal service. HEAD is the latest revision in `versions/`."""

from pathlib import Path

from core.sql.database import Schema
from noted.tables import metadata

HEAD = "0001"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "journal_version", HEAD)
