"""Registry of all job handlers, keyed by the `kind` column of the job row."""

from __future__ import annotations

from blockd.jobs import attachments, backups, groups, snapshots, uploads, volumes

HANDLERS = {
    **volumes.HANDLERS,
    **uploads.HANDLERS,
    **snapshots.HANDLERS,
    **attachments.HANDLERS,
    **backups.HANDLERS,
    **groups.HANDLERS,
}
