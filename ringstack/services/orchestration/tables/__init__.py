"""SQL tables of the orchestration service.

Each table has its own module. Importing this package registers all of them.
"""

from __future__ import annotations

from ringstack.services.orchestration.tables import (
    change_set,
    config,
    deployment,
    event,
    export,
    job,
    resource,
    snapshot,
    stack,
)
from ringstack.services.orchestration.tables.metadata import metadata

__all__ = [
    "change_set",
    "config",
    "deployment",
    "event",
    "export",
    "job",
    "metadata",
    "resource",
    "snapshot",
    "stack",
]
