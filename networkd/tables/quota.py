"""Table of project quotas that differ from the defaults."""

from __future__ import annotations

from typing import TypedDict

from core.sql.table import Id, define_table
from networkd.tables.metadata import metadata


class QuotaRow(TypedDict):
    """A project's limit for one resource."""

    project_id: Id
    resource: Id
    hard_limit: int


quota = define_table("network_quota", metadata, QuotaRow)
