"""State machines for volumes, snapshots, attachments and backups. Pure.

Each event defines its target status and the statuses in which it is allowed.

A volume with no operation in progress is IDLE. Its attachments then determine whether it is
`available`, `reserved`, `attaching`, `detaching` or `in-use` (see `idle_status`). Successful
operations end in IDLE, so attachment changes made meanwhile are reflected.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum

from core.sql.states import step

IDLE = "at rest"
IDLE_STATUSES = ("available", "reserved", "attaching", "detaching", "in-use")
USABLE = ("available", "in-use")
DELETABLE = ("available", "error", "error_restoring", "error_extending", "error_managing")
STATUSES = (  # Statuses that an administrator may set with a status reset.
    *IDLE_STATUSES,
    *DELETABLE[1:],
    *("creating", "deleting", "error_deleting", "managing", "maintenance", "awaiting-transfer"),
    *("backing-up", "restoring-backup", "extending", "retyping", "uploading", "downloading"),
    "reverting",
)


SNAPSHOT_STATUSES = (
    *("creating", "available", "error", "error_deleting", "deleting", "deleted"),
    *("backing-up", "restoring", "unmanaging"),
)


class VolumeEvent(Enum):
    """Status transitions of a volume."""

    CREATED = step(IDLE, "creating")
    NOT_CREATED = step("error", "creating")
    EXTEND = step("extending", *USABLE, "error_extending")
    EXTENDED = step(IDLE, "extending")
    NOT_EXTENDED = step("error_extending", "extending")
    REVERT = step("reverting", "available")
    REVERTED = step(IDLE, "reverting")
    NOT_REVERTED = step("error", "reverting")
    REIMAGE = step("downloading", "available", "error", "reserved")
    REIMAGED = step(IDLE, "downloading")
    NOT_REIMAGED = step("error", "downloading")
    # Failure of an operation that another service requested. That service detects the failure, and
    # the volume must stay usable.
    FAILED_UNCHANGED = step(IDLE, "extending", "downloading")
    UPLOAD = step("uploading", *USABLE)
    UPLOADED = step(IDLE, "uploading")
    BACK_UP = step("backing-up", *USABLE)
    BACKED_UP = step(IDLE, "backing-up")
    RESTORE = step("restoring-backup", "available")
    RESTORED = step(IDLE, "restoring-backup")
    NOT_RESTORED = step("error_restoring", "restoring-backup")
    BEGIN_TRANSFER = step("awaiting-transfer", "available")
    END_TRANSFER = step(IDLE, "awaiting-transfer")
    AWAIT_ATTACHMENT = step("attaching", *USABLE)
    AWAIT_DETACHMENT = step("detaching", "in-use")
    ATTACHMENTS_CHANGED = step(IDLE, *IDLE_STATUSES)
    DELETE = step("deleting", *DELETABLE)
    # Deletion by another service, which may also delete a volume that is still being created.
    DELETE_BY_SERVICE = step("deleting", *DELETABLE, "creating")
    FORCE_DELETE = step("deleting", *STATUSES)
    NOT_DELETED = step("error_deleting", "deleting")


class SnapshotEvent(Enum):
    """Status transitions of a snapshot."""

    CREATED = step("available", "creating")
    NOT_CREATED = step("error", "creating")
    BACK_UP = step("backing-up", "available")
    BACKED_UP = step("available", "backing-up")
    REVERT = step("restoring", "available")
    REVERTED = step("available", "restoring")
    DELETE = step("deleting", "available", "error", "error_deleting")
    DELETE_BY_SERVICE = step("deleting", "available", "error", "error_deleting", "creating")
    FORCE_DELETE = step("deleting", *SNAPSHOT_STATUSES)
    NOT_DELETED = step("error_deleting", "deleting")


class AttachmentEvent(Enum):
    """Status transitions of an attachment.

    An incomplete attachment is marked as expired before its export is closed.
    """

    CONNECTED = step("attaching", "reserved", "attaching")
    COMPLETED = step("attached", "reserved", "attaching", "attached")
    EXPIRED = step("detaching", "reserved", "attaching", "detaching")


class BackupEvent(Enum):
    """Status transitions of a backup."""

    CREATED = step("available", "creating")
    NOT_CREATED = step("error", "creating")
    RESTORE = step("restoring", "available")
    RESTORED = step("available", "restoring")
    DELETE = step("deleting", "available", "error", "error_deleting")
    FORCE_DELETE = step(
        "deleting", "creating", "available", "restoring", "error", "error_deleting", "deleting"
    )
    NOT_DELETED = step("error_deleting", "deleting")


def idle_status(attachments: Iterable[str]) -> str:
    """Return a volume's status, given its attachments' statuses, when no operation is running."""
    statuses = set(attachments)
    if not statuses:
        return "available"
    for status, volume_status in (("attached", "in-use"), ("attaching", "attaching")):
        if status in statuses:
            return volume_status
    return "reserved" if "reserved" in statuses else "detaching"
