"""Tables of project quotas and quota classes.

Usage is not stored, but counted from the resource rows.
"""

from __future__ import annotations

from typing import Annotated, TypedDict

from blockd.tables.metadata import metadata
from core.sql.quota import LimitTable
from core.sql.table import Id, Name, column, define_table


class QuotaRow(TypedDict):
    """A project's limit for one resource."""

    project_id: Id
    resource: Annotated[str, column(275, primary_key=True)]
    hard_limit: int


quota = define_table("block_quota", metadata, QuotaRow)


class QuotaClassRow(TypedDict):
    """A quota class's limit for one resource."""

    class_name: Annotated[Name, column(primary_key=True)]
    resource: Annotated[str, column(275, primary_key=True)]
    hard_limit: int


quota_class = define_table("block_quota_class", metadata, QuotaClassRow)

project_limits = LimitTable(quota.c.project_id, quota.c.resource, quota.c.hard_limit)
class_limits = LimitTable(
    quota_class.c.class_name, quota_class.c.resource, quota_class.c.hard_limit
)
