"""Tables for usage records and for the schedule of the cloud's periodic polls."""

from __future__ import annotations

import sqlalchemy as sa

from core.sql.columns import (
    NAME_CHARS,
    id_column,
    number_column,
    object_column,
    text_column,
    time_column,
)
from meterd.tables.metadata import metadata

# One row covers a period in which no billable property changes. Names are copied as of the start of
# the period, because their owners may be deleted.
usage = sa.Table(
    "meter_usage",
    metadata,
    id_column(),
    text_column("kind"),  # See `meterd.accounting.billable_resources`.
    text_column("resource_id"),
    text_column("name", NAME_CHARS),
    text_column("project_id"),
    text_column("project_name", NAME_CHARS),
    text_column("product", NAME_CHARS),  # Name of the flavor or volume type.
    number_column("quantity"),
    object_column("details"),
    time_column("start_us"),
    time_column("end_us", nullable=True),  # Null while the period is still open.
    sa.Index(None, "kind", "resource_id"),
    sa.Index(None, "end_us"),
    sa.Index(None, "project_id"),
)

periodic_lease = sa.Table(
    "meter_periodic_lease",
    metadata,
    id_column(),
    time_column("due_us"),
)
