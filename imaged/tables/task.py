"""Table of import tasks. A task outlives its image and is deleted when it expires."""

from __future__ import annotations

from typing import Annotated, Any, NotRequired, Required, TypedDict

import sqlalchemy as sa

from core.json_types import JsonObject
from core.sql.table import Id, Name, Text, column, define_table
from imaged.tables.metadata import metadata


class ImportMethod(TypedDict):
    """The source of an import. Only `web-download` uses `uri`."""

    name: str
    uri: NotRequired[str]


class ImportRequest(TypedDict, total=False):
    """The body of `POST /v2/images/{id}/import`."""

    method: Required[ImportMethod]
    all_stores: bool
    stores: Any  # Any value except a list of known stores is a conflict, not a bad request.


class TaskInput(TypedDict, total=False):
    """The parameters of a task. The task's type determines which keys are present."""

    # Type `import`:
    import_from: str
    import_from_format: str
    image_properties: JsonObject
    # Both other types:
    image_id: str
    # Type `api_image_import`:
    import_req: ImportRequest
    backend: list[str]
    # Type `location_import`:
    loc_url: str
    validation_data: str | None  # The expected SHA-512.


class TaskResult(TypedDict):
    """The result of a successful task."""

    image_id: str


class TaskRow(TypedDict):
    """An import of image data, and its outcome."""

    id: Id
    type: Annotated[str, column(32)]
    status: Annotated[str, column(32)]
    owner: Name
    user_id: Name
    request_id: str
    image_id: str | None
    input: Annotated[TaskInput, column(nullable=True)]
    result: TaskResult | None
    message: Text
    created_us: int
    updated_us: int
    expires_us: int | None


task = define_table(
    "image_task", metadata, TaskRow, sa.Index(None, "image_id"), sa.Index(None, "status")
)
