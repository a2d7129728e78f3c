"""Table of volume transfers. Only a digest of the auth key is stored."""

from __future__ import annotations

from typing import Annotated, TypedDict

from blockd.tables.metadata import metadata
from core.sql.table import Id, Indexed, Name, column, define_table, reference


class TransferRow(TypedDict):
    """An offer to transfer a volume to another project."""

    id: Id
    volume_id: Annotated[str, reference("block_volume.id", index=True)]
    project_id: Indexed
    name: Name | None
    salt: str
    key_digest: Annotated[str, column(128)]
    no_snapshots: bool
    destination_project_id: str | None
    accepted: bool
    created_us: int
    user_id: Annotated[str, column(server_default="")]  # The creator, or "" for an older offer.


transfer = define_table("block_transfer", metadata, TransferRow)
