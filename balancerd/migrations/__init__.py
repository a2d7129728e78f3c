"""The schema of the load balancer service. HEAD is the latest revision in `versions/`."""

from pathlib import Path

from balancerd.tables import metadata
from core.sql.database import Schema

HEAD = "0001"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "balancer_version", HEAD)
