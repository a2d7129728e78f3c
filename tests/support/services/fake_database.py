"""A stand-in for a database engine in a guest."""

from __future__ import annotations

from core.json_types import JsonObject


def healthy_report(desired: JsonObject) -> JsonObject:
    """Return the report of an engine that has reached its desired state."""
    role = desired["role"]
    return {
        "healthy": True,
        "role": role,
        "writable": role == "primary",
        "position": 1,
        "replication": "streaming" if role == "replica" else "",
    }
