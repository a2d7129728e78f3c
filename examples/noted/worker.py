"""The background job that counts the words of a new note."""

from core.errors import Refused
from core.jobs.queue import JobRow, NoParameters
from core.jobs.worker import Finish, JobHandler, Worker
from core.service.base import BaseService
from core.sql import rows
from core.sql.database import Connection
from core.sql.states import step
from noted.tables import JOBS, note

COUNT_WORDS = "note.count_words"
COUNTED, FAILED = step("available", "creating"), step("error", "creating")


async def count_words(service: BaseService, job: JobRow[NoParameters]) -> Finish:
    """Count a note's words, or raise Refused if it has none."""
    async with service.database.read() as db:
        row = await rows.by_id(db, note, job["subject_id"])
    word_count = len(row["text"].split()) if row else 0  # Slow or remote work belongs here.
    if not word_count:
        raise Refused("NoWords", "The note contains no words.")

    async def finish(db: Connection) -> None:
        await rows.transition(db, note, job["subject_id"], COUNTED, {"word_count": word_count})

    return finish


async def record_failure(
    _: BaseService, db: Connection, job: JobRow[NoParameters], reason: str
) -> None:
    """Set a note's status to `error`."""
    await rows.transition(db, note, job["subject_id"], FAILED, {"status_reason": reason})


def create_worker(service: BaseService) -> Worker[BaseService, NoParameters]:
    """Return the worker, with one handler for each job kind."""
    return Worker(service, JOBS, {COUNT_WORDS: JobHandler(count_words, record_failure)})
