"""Table of disabled services, with reasons. A service without a row is enabled."""

from __future__ import annotations

from typing import Annotated, TypedDict

from blockd.tables.metadata import metadata
from core.sql.table import Id, Name, column, define_table


class ServiceRow(TypedDict):
    """The administrative state of a Cinder service on a host."""

    host: Annotated[Name, column(primary_key=True)]
    binary: Id
    disabled: bool
    frozen: bool
    reason: Name | None
    updated_us: int


service = define_table("block_service", metadata, ServiceRow)
