"""The schema of the data processing service. HEAD is the latest revision in `versions/`."""

from pathlib import Path

from core.sql.database import Schema
from ringstack.services.spark.tables import metadata

HEAD = "0001"
SCHEMA = Schema(metadata, str(Path(__file__).parent), "spark_version", HEAD)
