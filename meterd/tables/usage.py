"""Who had what, from when to when; and when the cloud looks again at what it has."""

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

# One row for as long as nothing changes that a bill depends on. The names are those of its last moment: their owners may be gone.
usage = sa.Table(
    "meter_usage",
    metadata,
    id_column(),
    text_column("kind"),  # see `meterd.usage.kinds`
    text_column("thing_id"),
    text_column("name", NAME_CHARS),
    text_column("project_id"),
    text_column("project_name", NAME_CHARS),
    text_column("product", NAME_CHARS),  # the name of its flavor or volume type
    number_column("quantity"),
    object_column("details"),
    time_column("start_us"),
    time_column("end_us", nullable=True),  # it lasts
    sa.Index(None, "kind", "thing_id"),
    sa.Index(None, "end_us"),
    sa.Index(None, "project_id"),
)

turn = sa.Table(
    "meter_turn",
    metadata,
    id_column(),
    time_column("due_us"),
)
