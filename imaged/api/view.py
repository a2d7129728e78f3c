"""API representations of images, members and tasks."""

from __future__ import annotations

from typing import Any, Final

from core.json_types import JsonObject
from core.settings.image import PropertyRule
from core.timestamps import format_seconds
from imaged import states
from imaged.protection import is_allowed
from imaged.service import STORE
from imaged.tables.image import ImageRow
from imaged.tables.member import MemberRow
from imaged.tables.task import TaskRow

BASE_FIELDS: Final = (
    "name",
    "disk_format",
    "container_format",
    "visibility",
    "status",
    "protected",
    "min_ram",
    "min_disk",
    "owner",
    "os_hidden",
    "id",
    "tags",
)
# Hidden until the image is active, except for the size.
CONTENT_FIELDS: Final = ("size", "virtual_size", "checksum", "os_hash_algo", "os_hash_value")


def render_image(
    row: ImageRow, rules: tuple[PropertyRule, ...], roles: tuple[str, ...]
) -> dict[str, Any]:
    """Render an image, omitting protected properties that the caller may not read."""
    body: JsonObject = {
        name: value
        for name, value in row["properties"].items()
        if is_allowed(rules, "read", name, roles)
    }
    if row["task_id"] is not None:
        body["os_glance_import_task"] = row["task_id"]
    if row["failed_import"] is not None:  # An import has been started at some point.
        body["os_glance_importing_to_stores"] = "" if row["task_id"] is None else STORE
        body["os_glance_failed_import"] = row["failed_import"]
    body |= {name: row[name] for name in BASE_FIELDS}
    is_readable = row["status"] in states.READABLE
    body |= {name: row[name] if is_readable or name == "size" else None for name in CONTENT_FIELDS}
    image_path = f"/v2/images/{row['id']}"
    body |= {
        "created_at": format_seconds(row["created_us"]),
        "updated_at": format_seconds(row["updated_us"]),
        "self": image_path,
        "file": f"{image_path}/file",
        "schema": "/v2/schemas/image",
    }
    if is_readable:
        body["stores"] = STORE
    return body


def render_member(row: MemberRow) -> dict[str, Any]:
    """Render an image member."""
    return {
        "member_id": row["member_id"],
        "image_id": row["image_id"],
        "status": row["status"],
        "created_at": format_seconds(row["created_us"]),
        "updated_at": format_seconds(row["updated_us"]),
        "schema": "/v2/schemas/member",
    }


def render_task_summary(row: TaskRow) -> dict[str, Any]:
    """Render a task for a listing."""
    body = {
        "id": row["id"],
        "type": row["type"],
        "status": row["status"],
        "owner": row["owner"],
        "created_at": format_seconds(row["created_us"]),
        "updated_at": format_seconds(row["updated_us"]),
        "self": f"/v2/tasks/{row['id']}",
        "schema": "/v2/schemas/task",
    }
    if row["expires_us"] is not None:
        body["expires_at"] = format_seconds(row["expires_us"])
    return body


def render_task(row: TaskRow) -> dict[str, Any]:
    """Render a task in full."""
    body = render_task_summary(row) | {name: row[name] for name in ("input", "result", "message")}
    references = {name: row[name] for name in ("image_id", "request_id", "user_id") if row[name]}
    return body | references


def render_image_task(row: TaskRow) -> dict[str, Any]:
    """Render a task for an image's task list."""
    body = render_task(row)
    body.pop("self"), body.pop("schema")
    return {
        **body,
        "image_id": row["image_id"],
        "request_id": row["request_id"],
        "user_id": row["user_id"],
        "expires_at": body.get("expires_at"),
        "deleted": False,
        "deleted_at": None,
    }
