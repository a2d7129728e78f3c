"""User messages that report why an accepted operation later failed.

Messages expire after 30 days.
"""

from __future__ import annotations

from blockd.service import Service
from blockd.tables import message
from blockd.tables.job import JobRow
from core.auth.service_token import USER_ID
from core.sql import rows
from core.sql.database import Connection

TABLE = message.message
RETENTION_US = 30 * 86_400 * 1_000_000
# Event IDs encode the resource type, action and detail, as in Cinder's user messages.
EVENTS = {
    "schedule": "VOLUME_VOLUME_001_002",
    "volume.create": "VOLUME_VOLUME_001_001",
    "volume.copy": "VOLUME_VOLUME_001_001",
    "volume.delete": "VOLUME_VOLUME_014_001",
    "volume.extend": "VOLUME_VOLUME_007_001",
    "volume.upload": "VOLUME_VOLUME_003_001",
    "snapshot.create": "VOLUME_SNAPSHOT_010_001",
    "snapshot.delete": "VOLUME_SNAPSHOT_011_001",
    "backup.create": "VOLUME_BACKUP_013_001",
    "backup.delete": "VOLUME_BACKUP_015_001",
    "backup.restore": "VOLUME_BACKUP_018_001",
}
TYPES = {"volume": "VOLUME", "snapshot": "VOLUME_SNAPSHOT", "backup": "VOLUME_BACKUP"}


async def create_for_job(
    db: Connection, service: Service, job_row: JobRow, text: str, *, event: str | None = None
) -> None:
    """Create a user message that explains to a job's project why the job failed.

    Jobs that a service requested for its own use produce no message.
    """
    if job_row["user_id"] == USER_ID:
        return
    now_us = service.now_us()
    kind = job_row["kind"]
    row: message.MessageRow = {
        "id": service.new_id(),
        "project_id": job_row["project_id"],
        "request_id": job_row["request_id"] or "req-none",
        "resource_type": TYPES.get(kind.partition(".")[0], "VOLUME"),
        "resource_id": job_row["subject_id"],
        "event_id": EVENTS.get(event or kind, "VOLUME_VOLUME_000_001"),
        "level": "ERROR",
        "text": text[:1000],
        "created_us": now_us,
        "expires_us": now_us + RETENTION_US,
    }
    await rows.insert(db, TABLE, row)


async def purge_expired(db: Connection, now_us: int) -> int:
    """Delete expired messages and return their count."""
    return await rows.delete(db, TABLE, TABLE.c.expires_us <= now_us)
