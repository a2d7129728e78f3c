"""Tables for metrics and their resources. Points are not stored in SQL: see `meterd.contract`."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

import sqlalchemy as sa

from core.sql.table import Id, Indexed, Name, column, define_table, reference
from meterd.tables.metadata import metadata

RESOURCE_NAME_CHARS = 289
UNIT_CHARS = 31


class ArchivePolicyRow(TypedDict):
    """A row of `meter_archive_policy`."""

    name: Annotated[Name, column(primary_key=True)]
    back_window: int
    definition: Any  # See `meterd.metrics.archive_policy.Span`.
    aggregation_methods: Any


archive_policy = define_table("meter_archive_policy", metadata, ArchivePolicyRow)


class ArchivePolicyRuleRow(TypedDict):
    """A row of `meter_archive_policy_rule`."""

    name: Annotated[Name, column(primary_key=True)]
    metric_pattern: Name
    archive_policy_name: Annotated[
        Name, reference("meter_archive_policy.name", ondelete=None, index=True)
    ]


archive_policy_rule = define_table("meter_archive_policy_rule", metadata, ArchivePolicyRuleRow)


class ResourceTypeRow(TypedDict):
    """A row of `meter_resource_type`."""

    name: Annotated[Name, column(primary_key=True)]
    attributes: Any  # See `meterd.metrics.attributes`.


resource_type = define_table("meter_resource_type", metadata, ResourceTypeRow)


class ResourceRow(TypedDict):
    """A row of `meter_resource`."""

    # Each row is one revision of a resource. The revision without an end time is the current one.
    id: Id
    revision: Annotated[int, column(primary_key=True, autoincrement=False)]
    revision_start_us: int
    revision_end_us: int | None
    type: Annotated[Name, column(index=True)]
    original_resource_id: Annotated[str, column(289)]
    creator_user_id: Name
    creator_project_id: Indexed
    user_id: Name | None
    project_id: Annotated[Name | None, column(index=True)]
    started_us: int
    ended_us: Annotated[int | None, column(index=True)]
    attributes: Any


resource = define_table("meter_resource", metadata, ResourceRow)


class MetricRow(TypedDict):
    """A row of `meter_metric`."""

    id: Id
    archive_policy_name: Annotated[
        Name, reference("meter_archive_policy.name", ondelete=None, index=True)
    ]
    creator_user_id: Name
    creator_project_id: Indexed
    resource_id: str | None
    name: Name | None
    unit: Annotated[str | None, column(31)]


metric = define_table(
    "meter_metric",
    metadata,
    MetricRow,
    sa.UniqueConstraint("resource_id", "name"),
)
