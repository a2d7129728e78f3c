"""Table of images: their client-visible attributes and data volume.

A deleted image keeps its row until its volumes are removed. `volume_id` names the volume that holds
or will hold the data, or is "" if there is none.
"""

from __future__ import annotations

import sqlalchemy as sa

from core.sql.columns import (
    NAME_CHARS,
    flag_column,
    id_column,
    number_column,
    object_column,
    text_column,
    time_column,
)
from imaged.tables.metadata import metadata

image = sa.Table(
    "image_image",
    metadata,
    id_column(),
    text_column("name", NAME_CHARS, nullable=True),
    text_column("status", 32),
    text_column("visibility", 32),
    text_column("owner", NAME_CHARS, nullable=True),
    flag_column("protected"),
    flag_column("os_hidden"),
    number_column("min_disk"),
    number_column("min_ram"),
    text_column("disk_format", 32, nullable=True),
    text_column("container_format", 32, nullable=True),
    number_column("size", nullable=True),
    number_column("virtual_size", nullable=True),
    text_column("checksum", 32, nullable=True),
    text_column("os_hash_algo", nullable=True),
    text_column("os_hash_value", 128, nullable=True),
    object_column("properties"),
    object_column("tags"),
    time_column("created_us"),
    time_column("updated_us"),
    text_column("task_id", nullable=True),
    text_column("failed_import", NAME_CHARS, nullable=True),
    text_column("volume_id", server_default=""),
    text_column("boot_form", 32),
    sa.Index(None, "owner"),
    sa.Index(None, "visibility"),
)
