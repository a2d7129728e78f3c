"""Task API at `/v2/tasks`: legacy imports and import status.

It is restricted to administrators, as upstream documents.
"""

from __future__ import annotations

import re
from typing import Any

import sqlalchemy as sa

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request
from core.api.paging import by_name
from core.api.route import Route
from core.api.validation import validate
from core.api.visibility import is_admin, is_visible, visible_rows
from core.json_types import JsonObject
from core.sql import rows
from core.sql.paging import fetch_page
from imaged import job_queue, limits, listing, quota
from imaged.api import view
from imaged.api.body import check_download_url, json_object
from imaged.attributes import DISK_FORMATS, UUID, split_attributes
from imaged.db import tasks
from imaged.service import Handlers
from imaged.tables.task import TaskInput

STATUSES = ("pending", "processing", "success", "failure")
SORT_KEYS = by_name(
    tasks.TABLE.c.id,
    tasks.TABLE.c.type,
    tasks.TABLE.c.status,
    created_at=tasks.TABLE.c.created_us,
    updated_at=tasks.TABLE.c.updated_us,
    expires_at=tasks.TABLE.c.expires_us,
)
REQUIRED_INPUT = ("import_from", "import_from_format", "image_properties")


class Tasks(Handlers):
    """Handlers for tasks."""

    def routes(self) -> list[Route]:
        rule = "tasks_api_access"
        return [
            Route("GET", "/v2/tasks", rule, self.list),
            Route("POST", "/v2/tasks", rule, self.create, 201),
            Route("GET", "/v2/tasks/{task_id}", rule, self.show),
            Route("DELETE", "/v2/tasks/{task_id}", rule, self.delete),
        ]

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """Return a page of tasks."""
        call.allow()
        filters = call.query.exact("status", "type")
        if filters.get("status", "pending") not in STATUSES:
            raise bad_request(f"Invalid status value: {filters['status'][:80]}")
        marker = call.query.get("marker")
        if marker is not None and re.fullmatch(UUID, marker) is None:
            raise bad_request("Invalid marker format")
        table, request = tasks.TABLE, listing.page_request(call.query, SORT_KEYS)
        visible = visible_rows(call.identity.project_id, table.c.owner, all_projects=is_admin(call))
        statement = sa.select(table).where(visible).filter_by(**filters)
        page = await fetch_page(self._database, statement, request)
        summaries = [view.render_task_summary(row) for row in page.rows]
        return {"tasks": summaries} | listing.page_links(call.query, "tasks", page)

    async def create(self, call: ApiRequest) -> ApiResponse:
        """Create a task that imports a new image from a URL."""
        call.allow()
        task_input = self._validate_input(json_object(call))
        row = tasks.new_row(self._service, tasks.LEGACY, task_input, call.identity, call.request_id)
        async with self._database.write() as db:
            await limits.check(db, call, row["owner"], {quota.COUNT: 1, quota.SIZE: 1})
            await rows.insert(db, tasks.TABLE, row)
            await job_queue.add(
                db, self._service, job_queue.IMPORT, row["id"], row["owner"], task_id=row["id"]
            )
        return ApiResponse(view.render_task(row), headers=(("Location", f"/v2/tasks/{row['id']}"),))

    def _validate_input(self, body: JsonObject) -> TaskInput:
        for name in ("type", "input"):
            if name not in body:
                raise bad_request(f"Task '{name}' is required")
        if body["type"] != tasks.LEGACY or not isinstance(body["input"], dict):
            raise bad_request("Only tasks of type 'import' can be created.")
        for name in REQUIRED_INPUT:
            if name not in body["input"]:
                raise bad_request(f"Input does not contain '{name}' field")
        task_input = validate(body["input"], TaskInput, "input")
        if task_input["import_from_format"] not in DISK_FORMATS:
            raise bad_request("'import_from_format' is not a valid disk format")
        split_attributes(task_input["image_properties"])
        check_download_url(self._service, task_input["import_from"], "legacy import task")
        return task_input

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Return one task."""
        call.allow()
        async with self._database.read() as db:
            row = await rows.by_id(db, tasks.TABLE, call.variables["task_id"])
        if row is None or not is_visible(call, row["owner"]):
            raise Fault(404, f"No task found with ID {call.variables['task_id']}")
        return view.render_task(row)

    async def delete(self, call: ApiRequest) -> None:
        """Reject the request with 405, because tasks are deleted when they expire."""
        call.allow()
        raise Fault(
            405,
            "This operation is currently not permitted on Glance Tasks. They are auto deleted "
            "after reaching the time based on their expires_at property.",
            headers=(("Allow", "GET"),),
        )
