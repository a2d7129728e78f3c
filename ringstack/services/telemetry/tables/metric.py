"""Tables for metrics and their resources. Points are not in SQL: see `telemetry.contract`."""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

import sqlalchemy as sa

from core.sql.table import Id, Indexed, Name, column, define_table, reference
from ringstack.services.telemetry.tables.metadata import metadata

RESOURCE_NAME_CHARS = 289
UNIT_CHARS = 31


AttributeValues = dict[str, str | int | float | bool | None]  # A date is stored in microseconds.


class AttributeSpec(TypedDict):
    """The definition of one attribute of a resource type; see `telemetry.metrics.attributes`."""

    type: str
    required: bool
    min_length: NotRequired[int]  # Strings only.
    max_length: NotRequired[int]
    min: NotRequired[float | None]  # Numbers only.
    max: NotRequired[float | None]


class CreatorColumns(TypedDict):
    """The columns that identify the creator of a resource or a metric."""

    creator_user_id: str
    creator_project_id: str


class ArchivePolicyRow(TypedDict):
    """An archive policy: the resolutions and aggregation methods of metrics."""

    name: Annotated[Name, column(primary_key=True)]
    back_window: int
    definition: list[list[int | None]]  # See `telemetry.metrics.archive_policy.Span`.
    aggregation_methods: list[str]


archive_policy = define_table("meter_archive_policy", metadata, ArchivePolicyRow)


class ArchivePolicyRuleRow(TypedDict):
    """A rule that selects the archive policy of new metrics by their name."""

    name: Annotated[Name, column(primary_key=True)]
    metric_pattern: Name
    archive_policy_name: Annotated[
        Name, reference("meter_archive_policy.name", ondelete=None, index=True)
    ]


archive_policy_rule = define_table("meter_archive_policy_rule", metadata, ArchivePolicyRuleRow)


class ResourceTypeRow(TypedDict):
    """A resource type with the definitions of its attributes."""

    name: Annotated[Name, column(primary_key=True)]
    attributes: dict[str, AttributeSpec]


resource_type = define_table("meter_resource_type", metadata, ResourceTypeRow)


class ResourceRow(TypedDict):
    """One revision of a resource. The revision without an end time is the current one."""

    id: Id
    revision: Annotated[int, column(primary_key=True, autoincrement=False)]
    revision_start_us: int
    revision_end_us: int | None
    type: Annotated[Name, column(index=True)]
    original_resource_id: Annotated[str, column(RESOURCE_NAME_CHARS)]
    creator_user_id: Name
    creator_project_id: Indexed
    user_id: Name | None
    project_id: Annotated[Name | None, column(index=True)]
    started_us: int
    ended_us: Annotated[int | None, column(index=True)]
    attributes: AttributeValues


resource = define_table("meter_resource", metadata, ResourceRow)


class MetricRow(TypedDict):
    """A metric. A metric that belongs to a resource always has a name."""

    id: Id
    archive_policy_name: Annotated[
        Name, reference("meter_archive_policy.name", ondelete=None, index=True)
    ]
    creator_user_id: Name
    creator_project_id: Indexed
    resource_id: str | None
    name: Name | None
    unit: Annotated[str | None, column(UNIT_CHARS)]


metric = define_table(
    "meter_metric", metadata, MetricRow, sa.UniqueConstraint("resource_id", "name")
)
