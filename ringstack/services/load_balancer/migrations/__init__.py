"""The schema of the load balancer service. HEAD is the latest revision in `versions/`."""

from pathlib import Path

from core.sql.database import Schema
from ringstack.services.load_balancer.tables import metadata

HEAD = "0001"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "balancer_version", HEAD)
