"""SQL tables of telemetry.

Each table is declared in the module for its subject, and importing this package registers them all.
"""

from __future__ import annotations

from ringstack.services.telemetry.tables import alarm, usage
from ringstack.services.telemetry.tables.metadata import metadata
from ringstack.services.telemetry.tables.metric import (
    archive_policy,
    archive_policy_rule,
    metric,
    resource,
    resource_type,
)
from ringstack.services.telemetry.tables.series import series

__all__ = [
    "alarm",
    "archive_policy",
    "archive_policy_rule",
    "metadata",
    "metric",
    "resource",
    "resource_type",
    "series",
    "usage",
]
