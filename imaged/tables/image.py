"""Table of images: their client-visible attributes and data volume.

A deleted image keeps its row until its volumes are removed. `volume_id` names the volume that holds
or will hold the data, or is "" if there is none.
"""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from core.sql.table import Id, Name, column, define_table
from imaged.tables.metadata import metadata


class ImageRow(TypedDict):
    """An image record, with or without data."""

    id: Id
    name: Name | None
    status: Annotated[str, column(32)]
    visibility: Annotated[str, column(32)]
    owner: Name | None
    protected: bool
    os_hidden: bool
    min_disk: int
    min_ram: int
    disk_format: Annotated[str | None, column(32)]
    container_format: Annotated[str | None, column(32)]
    size: int | None
    virtual_size: int | None
    checksum: Annotated[str | None, column(32)]
    os_hash_algo: str | None
    os_hash_value: Annotated[str | None, column(128)]
    properties: dict[str, str]
    tags: list[str]
    created_us: int
    updated_us: int
    task_id: str | None
    failed_import: Name | None
    volume_id: Annotated[str, column(server_default="")]
    boot_form: Annotated[str, column(32)]


image = define_table(
    "image_image", metadata, ImageRow, sa.Index(None, "owner"), sa.Index(None, "visibility")
)
