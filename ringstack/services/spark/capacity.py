"""The limits that an application's settings place on its job runs. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping

from core.json_types import JsonObject

MINUTE_US = 60_000_000
# For each member of `maximumCapacity`: the resource, and its amount for each unit of the member.
UNITS = {"cpu": ("vcpus", 1), "memory": ("ram_mb", 1024), "disk": ("disk_gb", 1)}
SCHEDULER_DEFAULTS = {"maxConcurrentRuns": 15, "queueTimeoutMinutes": 360}


def exceeded_capacity(settings: JsonObject, size: Mapping[str, int]) -> str:
    """Describe the member of `maximumCapacity` that servers of a total size exceed, or give ""."""
    for member, text in settings.get("maximumCapacity", {}).items():
        resource, factor = UNITS[member]
        if size[resource] > int(re.sub(r"\D", "", text)) * factor:
            return f"the application's maximumCapacity ({member}: {text})"
    return ""


def scheduler_setting(settings: JsonObject, name: str) -> int:
    """Return a member of an application's `schedulerConfiguration`, or its default."""
    return int(settings.get("schedulerConfiguration", {}).get(name, SCHEDULER_DEFAULTS[name]))


def stop_due_us(settings: JsonObject, now_us: int) -> int:
    """Return the time at which an application that is idle from now on stops, or 0 for never."""
    auto_stop = settings["autoStopConfiguration"]
    return now_us + auto_stop["idleTimeoutMinutes"] * MINUTE_US if auto_stop["enabled"] else 0
