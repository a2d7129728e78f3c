"""The schema of the key manager. HEAD is the latest revision in `versions/`."""

from pathlib import Path

from core.sql.database import Schema
from ringstack.services.key_manager.tables import metadata

HEAD = "0001"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "secret_version", HEAD)
