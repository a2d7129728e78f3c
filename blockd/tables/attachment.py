"""Table of volume attachments.

`sole_volume_id` holds the volume ID unless the volume is multiattach. Its unique index prevents a
second attachment.
"""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

from blockd.tables.metadata import metadata
from core.sql.table import Id, Indexed, Name, column, define_table, reference


class AttachmentRow(TypedDict):
    """A row of `block_attachment`."""

    id: Id
    volume_id: Annotated[str, reference("block_volume.id", index=True)]
    sole_volume_id: Annotated[str | None, column(index=True, unique=True)]
    project_id: Indexed
    instance_id: str | None
    host: Name | None
    mountpoint: Name | None
    mode: str
    status: str
    connector: Any | None
    connection: Any | None
    created_us: int
    attached_us: int | None


attachment = define_table("block_attachment", metadata, AttachmentRow)
