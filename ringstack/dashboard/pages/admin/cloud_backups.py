"""Cloud backups page: the age and the contents of the last backups."""

from __future__ import annotations

from core.http.message import Response
from core.timestamps import format_seconds
from ringstack.dashboard.pages.admin.common import call_api
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest

DESTINATION_LABELS = {
    "repository": "Repository",
    "store": "This cloud",
    "directory": "Directory",
    "s3": "S3 bucket",
    "file": "Single file",
}


async def cloud_backups(context: PageRequest) -> Response:
    """Render the last copy at each destination, the warnings and the stored archives."""
    backups = (await call_api(context, "GET", "/backups"))["backups"]
    copies = (destination["last_copy"] for destination in backups["destinations"])
    times = [entry["created_us"] or 0 for entry in (*filter(None, copies), *backups["archives"])]
    return await show(
        context,
        "cloud-backups.html",
        backups=backups,
        newest_us=max(times, default=0),
        warnings=[entry for entry in backups["findings"] if entry["note"] or not entry["good"]],
        labels=DESTINATION_LABELS,
        iso_time=format_seconds,
    )
