"""SQL tables of block storage, one module per resource.

Importing this package registers all tables.
"""

from __future__ import annotations

from blockd.tables import (
    attachment,
    backup,
    group,
    job,
    message,
    quota,
    service,
    snapshot,
    transfer,
    unmanaged,
    volume,
    volume_type,
)
from blockd.tables.metadata import metadata

__all__ = [
    "attachment",
    "backup",
    "group",
    "job",
    "message",
    "metadata",
    "quota",
    "service",
    "snapshot",
    "transfer",
    "unmanaged",
    "volume",
    "volume_type",
]
