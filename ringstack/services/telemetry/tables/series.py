"""Table of the labelled series that clients write.

Points are not stored in SQL: see `telemetry.contract`.
"""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from core.sql.table import Id, Name, column, define_table
from ringstack.services.telemetry.tables.metadata import metadata


class SeriesRow(TypedDict):
    """A Prometheus series that a client writes to a project."""

    id: Id
    project_id: str
    name: Name
    digest: str  # Digest of all labels.
    labels: dict[str, str]
    created_us: int
    seen_us: Annotated[int, column(index=True)]  # Time of the last write, accurate to a day.


series = define_table(
    "meter_series",
    metadata,
    SeriesRow,
    sa.UniqueConstraint("project_id", "digest"),
    sa.Index(None, "project_id", "name"),
)
