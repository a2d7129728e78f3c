"""Image and task statuses, and the allowed image transitions. Pure.

The statuses are those of the Image API. A job moves an image out of each transitional status
(`imaged.job_queue`).
"""

from __future__ import annotations

from collections.abc import Mapping

from core.api.fault import conflict

QUEUED, SAVING, UPLOADING, IMPORTING = "queued", "saving", "uploading", "importing"
ACTIVE, DEACTIVATED, KILLED, DELETED = "active", "deactivated", "killed", "deleted"
READABLE = frozenset({ACTIVE, DEACTIVATED})

TRANSITIONS: Mapping[str, frozenset[str]] = {
    QUEUED: frozenset({SAVING, UPLOADING, IMPORTING, ACTIVE, DELETED}),
    SAVING: frozenset({ACTIVE, QUEUED, DELETED}),
    UPLOADING: frozenset({IMPORTING, QUEUED, DELETED}),
    IMPORTING: frozenset({ACTIVE, QUEUED, UPLOADING, KILLED, DELETED}),
    ACTIVE: frozenset({DEACTIVATED, DELETED}),
    DEACTIVATED: frozenset({ACTIVE, DELETED}),
    KILLED: frozenset({DELETED}),
    DELETED: frozenset(),
}

# States of the boot form that volumes are cloned from: not requested, requested, ready, impossible.
NOT_REQUESTED, REQUESTED, READY, IMPOSSIBLE = "", "wanted", "ready", "impossible"

PENDING, PROCESSING, SUCCESS, FAILURE = "pending", "processing", "success", "failure"


def check_transition(status: str, new_status: str) -> None:
    """Raise Fault 409 if the status transition is not allowed."""
    if new_status not in TRANSITIONS[status]:
        raise conflict(f"Image status transition from {status} to {new_status} is not allowed")
