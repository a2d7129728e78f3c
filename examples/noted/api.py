"""The routes and handlers of the Journal API."""

from dataclasses import dataclass
from functools import partial
from typing import Annotated, TypedDict

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import not_found
from core.api.paging import PAGE_PARAMETERS, Dialect, by_name, next_page_url
from core.api.route import Route
from core.api.validation import closed, length, wrapped
from core.api.visibility import ADMIN_RULE, get_visible, visible_rows
from core.jobs.queue import Job, NoParameters, Requester
from core.json_types import JsonObject
from core.service.base import BaseService
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import fetch_page
from core.timestamps import format_seconds
from noted.tables import JOBS, QUOTA, NoteRow, note
from noted.worker import COUNT_WORDS

SORTS = by_name(note.c.word_count, created_at=note.c.created_us)


@closed
class NewNote(TypedDict):
    """The fields of a create request."""

    text: Annotated[str, length(0, 10_000)]


@dataclass(frozen=True)
class Notes:
    """The handlers for notes."""

    service: BaseService

    def routes(self) -> list[Route]:
        return [
            Route("POST", "/v1/notes", "note:create", self.create, 202, wrapped("note", NewNote)),
            Route("GET", "/v1/notes", "note:get", self.index),
            Route("GET", "/v1/notes/{note_id}", "note:get", self.show),
            Route("DELETE", "/v1/notes/{note_id}", "note:delete", self.delete, 204),
        ]

    async def create(self, call: ApiRequest) -> JsonObject:
        service, project_id = self.service, call.identity.project_id
        call.allow(of={"project_id": project_id})
        row: NoteRow = {
            "id": service.new_id(),
            "project_id": project_id,
            "text": call.body_as(NewNote)["text"],
            "status": "creating",
            "status_reason": None,
            "word_count": None,
            "created_us": service.now_us(),
        }
        requester = Requester(project_id, call.identity.user_id, call.request_id)
        job = Job[NoParameters](
            service.new_id(), COUNT_WORDS, row["id"], requester, service.now_us()
        )
        async with service.database.write() as db:
            await QUOTA.check(db, project_id, {"notes": 1})
            await rows.insert(db, note, row)
            await JOBS.add(db, job)
        service.wake()
        return {"note": _view(row)}

    async def index(self, call: ApiRequest) -> JsonObject:
        project_id = call.identity.project_id
        call.allow(of={"project_id": project_id})
        call.query.reject_unknown("status", "all_projects", *PAGE_PARAMETERS)
        if all_projects := call.query.flag("all_projects"):
            call.allow(ADMIN_RULE)
        visible = visible_rows(project_id, note.c.project_id, all_projects=all_projects)
        query = sa.select(note).where(visible)
        if (status := call.query.get("status")) is not None:
            query = query.where(note.c.status == status)
        request = Dialect().sorted_page(call.query, SORTS, note.c.id)
        page = await fetch_page(self.service.database, query, request)
        next_url = next_page_url(call.url("v1/notes"), call.query, page)
        return {"notes": [_view(row) for row in page.rows], "next": next_url}

    async def show(self, call: ApiRequest) -> JsonObject:
        async with self.service.database.read() as db:
            return {"note": _view(await _authorized_note(db, call))}

    async def delete(self, call: ApiRequest) -> None:
        async with self.service.database.write() as db:
            row = await _authorized_note(db, call)
            await JOBS.end_for(db, row["id"], COUNT_WORDS)
            await rows.delete(db, note, note.c.id == row["id"])


async def _authorized_note(db: Connection, call: ApiRequest) -> NoteRow:
    row = await get_visible(db, call, note, call.variables["note_id"], partial(not_found, "note"))
    call.allow(of={"project_id": row["project_id"]})
    return row


def _view(row: NoteRow) -> JsonObject:
    columns = {name: value for name, value in row.items() if name != "created_us"}
    return {**columns, "created_at": format_seconds(row["created_us"])}
