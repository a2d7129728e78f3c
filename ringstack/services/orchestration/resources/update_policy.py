"""Update policies of resource groups: validation and batch sizes."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.base import IN_PLACE, Property, coerce_property
from ringstack.services.orchestration.template.hot import section
from ringstack.services.orchestration.template.resolver import UNKNOWN

ROLLING, BATCH = "rolling_update", "batch_create"
BATCH_SCHEMA = Property(
    "map",
    change=IN_PLACE,
    parts={
        "max_batch_size": Property("integer", minimum=1),
        "min_in_service": Property("integer", minimum=0),
        "pause_time": Property("number", minimum=0, description="seconds"),
    },
)
CFN_NAMES = {
    "MaxBatchSize": "max_batch_size",
    "MinInstancesInService": "min_in_service",
    "PauseTime": "pause_time",
}
DURATION = re.compile(r"PT(?:(\d{1,9})H)?(?:(\d{1,9})M)?(?:(\d{1,9})S)?")


def validate_update_policy(raw_policy: Any, location: str) -> dict[str, Any]:
    """Validate a group's update policy and convert it to Heat's names.

    Unknown values are preserved. Raises TemplateFault if the policy is invalid.
    """
    if raw_policy is UNKNOWN:
        return dict.fromkeys((BATCH, ROLLING), UNKNOWN)
    policy = {}
    for name, entry in section(raw_policy, location).items():
        settings = entry or {}
        if name in {"RollingUpdate", "AutoScalingRollingUpdate"}:
            if settings is not UNKNOWN:
                aws_settings = section(settings, f"{location}.{name}")
                settings = {
                    CFN_NAMES.get(part, part): duration_seconds(value)
                    for part, value in aws_settings.items()
                }
        elif name not in {ROLLING, BATCH}:
            raise TemplateFault(f"{name} is not supported", location, kind="NotSupported")
        policy[BATCH if name == BATCH else ROLLING] = coerce_property(
            BATCH_SCHEMA, settings, f"{location}.{name}"
        )
    return policy


def duration_seconds(value: Any) -> Any:
    """Convert an ISO 8601 duration to seconds, and return other values unchanged."""
    match = DURATION.fullmatch(value) if isinstance(value, str) else None
    if match is None:
        return value
    hours, minutes, seconds = (int(part or 0) for part in match.groups())
    return (hours * 60 + minutes) * 60 + seconds


def batch_size(policy: Mapping[str, int], count: int) -> int:
    """Return how many of `count` members may be changed concurrently."""
    free = count - (policy.get("min_in_service") or 0)
    return max(1, min(policy.get("max_batch_size") or 1, free))
