"""Tables for usage records and for the schedule of the cloud's periodic polls."""

from __future__ import annotations

from typing import TypedDict

import sqlalchemy as sa

from core.sql.table import Id, Name, define_table
from ringstack.services.telemetry.tables.metadata import metadata


class UsageRow(TypedDict):
    """A period in which no billable property of a resource changes.

    Names are copied at the start of the period, because their owners may be deleted.
    """

    id: Id
    kind: str  # See `telemetry.accounting.billable_resources`.
    resource_id: str
    name: Name
    project_id: str
    project_name: Name
    product: Name  # Name of the flavor or volume type.
    quantity: int
    details: dict[str, int]  # The sizes of a server's flavor.
    start_us: int
    end_us: int | None  # Null while the period is still open.


usage = define_table(
    "meter_usage",
    metadata,
    UsageRow,
    sa.Index(None, "kind", "resource_id"),
    sa.Index(None, "end_us"),
    sa.Index(None, "project_id"),
)


class PeriodicLeaseRow(TypedDict):
    """The time at which a cloud-wide periodic task is next due."""

    id: Id
    due_us: int


periodic_lease = define_table("meter_periodic_lease", metadata, PeriodicLeaseRow)
