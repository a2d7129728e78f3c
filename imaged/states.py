"""States of an image and of a task: which may follow which. Pure.

The states are those of the Image API. One between two others is left by a job (`imaged.job_queue`).
"""

from __future__ import annotations

from collections.abc import Mapping

from core.api.fault import conflict

QUEUED, SAVING, UPLOADING, IMPORTING = "queued", "saving", "uploading", "importing"
ACTIVE, DEACTIVATED, KILLED, DELETED = "active", "deactivated", "killed", "deleted"
READABLE = frozenset({ACTIVE, DEACTIVATED})

FOLLOWERS: Mapping[str, frozenset[str]] = {
    QUEUED: frozenset({SAVING, UPLOADING, IMPORTING, ACTIVE, DELETED}),
    SAVING: frozenset({ACTIVE, QUEUED, DELETED}),
    UPLOADING: frozenset({IMPORTING, QUEUED, DELETED}),
    IMPORTING: frozenset({ACTIVE, QUEUED, UPLOADING, KILLED, DELETED}),
    ACTIVE: frozenset({DEACTIVATED, DELETED}),
    DEACTIVATED: frozenset({ACTIVE, DELETED}),
    KILLED: frozenset({DELETED}),
    DELETED: frozenset(),
}

# The form that a volume begins from: none asked for, asked for, there, cannot be made.
NOT_ASKED, WANTED, READY, IMPOSSIBLE = "", "wanted", "ready", "impossible"

PENDING, PROCESSING, SUCCESS, FAILURE = "pending", "processing", "success", "failure"


def check_move(status: str, to: str) -> None:
    """Refuse a change of state that the API does not have. Raises Fault 409."""
    if to not in FOLLOWERS[status]:
        raise conflict(f"Image status transition from {status} to {to} is not allowed")
