"""Job table for the image service, as in the other services.

Operations in progress are converted to jobs.
"""

from __future__ import annotations

import uuid
from typing import Any

import sqlalchemy as sa
from alembic import op

revision = "0003"
down_revision = "0002"

FAR_US = 1 << 60


def upgrade() -> None:
    """Create the job table, fill it, and drop the columns that it replaces."""
    work = op.create_table(
        "image_work",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("kind", sa.String(length=64), nullable=False),
        sa.Column("subject_id", sa.String(length=64), nullable=False),
        sa.Column("project_id", sa.String(length=64), nullable=False),
        sa.Column("user_id", sa.String(length=64), nullable=False),
        sa.Column("request_id", sa.String(length=64), nullable=False),
        sa.Column("parameters", sa.JSON(), nullable=False),
        sa.Column("attempts", sa.BigInteger(), nullable=False),
        sa.Column("owner", sa.String(length=64), nullable=True),
        sa.Column("lease_us", sa.BigInteger(), nullable=False),
        sa.Column("created_us", sa.BigInteger(), nullable=False),
        sa.Column("deadline_us", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_image_work")),
    )
    op.create_index(op.f("ix_image_work_subject_id"), "image_work", ["subject_id"])
    op.bulk_insert(work, _due(op.get_bind()))
    with op.batch_alter_table("image_image", schema=None) as batch_op:
        batch_op.drop_index(batch_op.f("ix_image_image_busy_kind"))
        for name in ("hash_due", "busy_kind", "busy_owner", "busy_until_us"):
            batch_op.drop_column(name)
    with op.batch_alter_table("image_task", schema=None) as batch_op:
        for name in ("busy_owner", "busy_until_us"):
            batch_op.drop_column(name)


def _due(db: sa.Connection) -> list[dict[str, Any]]:
    """Return jobs that resume pending imports and undo or redo interrupted work."""
    job_rows = []
    tasks = sa.text(
        "SELECT id, owner, image_id, status FROM image_task"
        " WHERE status IN ('pending', 'processing') AND type <> 'location_import'"
    )
    importing = set()
    for task in db.execute(tasks):
        importing.add(task.image_id)
        row = _job("image.import", task.image_id or task.id, task.owner, task_id=task.id)
        job_rows.append({**row, "attempts": int(task.status == "processing")})
    images = sa.text(
        "SELECT id, owner, status, size, volume_id, hash_due, boot_form FROM image_image"
    )
    for image in db.execute(images):
        if image.status == "deleted":
            job_rows.append(_job("image.remove", image.id, image.owner))
        elif image.hash_due:
            job_rows.append(_job("image.hash", image.id, image.owner))
        elif image.id not in importing and (
            image.status in {"saving", "importing"}
            or (image.status == "uploading" and image.size is None)
        ):
            half = image.volume_id
            job_rows.append(_job("image.intake", image.id, image.owner, volume_id=half))
        elif image.status in {"active", "deactivated"} and image.boot_form == "wanted":
            job_rows.append(_job("image.convert", image.id, image.owner))
    return job_rows


def _job(kind: str, subject_id: str, project_id: str | None, **parameters: str) -> dict[str, Any]:
    return {
        "id": str(uuid.uuid4()),
        "kind": kind,
        "subject_id": subject_id,
        "project_id": (project_id or "")[:64],
        "user_id": "",
        "request_id": "",
        "parameters": parameters,
        "attempts": 0,
        "owner": None,
        "lease_us": 0,
        "created_us": 0,
        "deadline_us": FAR_US,
    }
