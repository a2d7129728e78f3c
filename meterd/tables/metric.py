"""Tables for metrics and their resources. Points are not stored in SQL: see `meterd.contract`."""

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

RESOURCE_NAME_CHARS = 289
UNIT_CHARS = 31

archive_policy = sa.Table(
    "meter_archive_policy",
    metadata,
    text_column("name", NAME_CHARS, primary_key=True),
    number_column("back_window"),
    object_column("definition"),  # See `meterd.metrics.archive_policy.Span`.
    object_column("aggregation_methods"),
)

archive_policy_rule = sa.Table(
    "meter_archive_policy_rule",
    metadata,
    text_column("name", NAME_CHARS, primary_key=True),
    text_column("metric_pattern", NAME_CHARS),
    sa.Column(
        "archive_policy_name",
        sa.String(NAME_CHARS),
        sa.ForeignKey("meter_archive_policy.name"),
        nullable=False,
        index=True,
    ),
)

resource_type = sa.Table(
    "meter_resource_type",
    metadata,
    text_column("name", NAME_CHARS, primary_key=True),
    object_column("attributes"),  # See `meterd.metrics.attributes`.
)

# Each row is one revision of a resource. The revision without an end time is the current one.
resource = sa.Table(
    "meter_resource",
    metadata,
    id_column(),
    sa.Column("revision", sa.BigInteger, primary_key=True, autoincrement=False),
    time_column("revision_start_us"),
    time_column("revision_end_us", nullable=True),
    text_column("type", NAME_CHARS, index=True),
    text_column("original_resource_id", RESOURCE_NAME_CHARS),
    text_column("creator_user_id", NAME_CHARS),
    text_column("creator_project_id", index=True),
    text_column("user_id", NAME_CHARS, nullable=True),
    text_column("project_id", NAME_CHARS, nullable=True, index=True),
    time_column("started_us"),
    time_column("ended_us", nullable=True, index=True),
    object_column("attributes"),
)

metric = sa.Table(
    "meter_metric",
    metadata,
    id_column(),
    sa.Column(
        "archive_policy_name",
        sa.String(NAME_CHARS),
        sa.ForeignKey("meter_archive_policy.name"),
        nullable=False,
        index=True,
    ),
    text_column("creator_user_id", NAME_CHARS),
    text_column("creator_project_id", index=True),
    text_column("resource_id", nullable=True),
    text_column("name", NAME_CHARS, nullable=True),
    text_column("unit", UNIT_CHARS, nullable=True),
    sa.UniqueConstraint("resource_id", "name"),
)
