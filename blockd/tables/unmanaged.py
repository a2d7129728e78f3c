"""Table of unmanaged engine volumes, which can be managed again."""

from __future__ import annotations

from typing import Annotated, TypedDict

from blockd.tables.metadata import metadata
from core.sql.table import Id, column, define_table


class UnmanagedRow(TypedDict):
    """An engine volume that an administrator has unmanaged."""

    engine_id: Id
    volume_id: Annotated[str, column(server_default="")]  # The volume's ID before it was unmanaged.
    size: int
    bootable: bool
    encrypted: bool
    encryption_key_id: str | None
    created_us: int


unmanaged = define_table("block_unmanaged", metadata, UnmanagedRow)
