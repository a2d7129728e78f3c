"""The schema of the bare-metal service. HEAD is the latest revision in `versions/`."""

from pathlib import Path

from core.sql.database import Schema
from ringstack.services.baremetal.tables import metadata

HEAD = "0001"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "baremetal_version", HEAD)
