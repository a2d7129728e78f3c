"""The tables of the journal service, with its quota and its job queue."""

from typing import TypedDict

from core.jobs.queue import JobQueue, NoParameters, job_table
from core.sql.quota import Quota, quota_table
from core.sql.table import Id, Indexed, Text, define_table, new_metadata


class NoteRow(TypedDict):
    """A note. Its status changes from `creating` to `available` or `error`."""

    id: Id
    project_id: Indexed
    text: Text
    status: str
    status_reason: Text | None
    word_count: int | None
    created_us: int


metadata = new_metadata()
note = define_table("journal_note", metadata, NoteRow)
limits = quota_table("journal_quota", metadata)
QUOTA = Quota(limits, defaults={"notes": 100}, usage={"notes": note})
JOBS = JobQueue(job_table("journal_job", metadata, NoParameters))
