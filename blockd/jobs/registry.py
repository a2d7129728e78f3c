"""All kinds of work, by the name that rows of work carry."""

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
