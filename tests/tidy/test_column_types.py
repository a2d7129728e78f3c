"""mypy must reject every use of a column or a job parameter that is not declared."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
PROGRAM = """
from typing import TypedDict, Unpack
import sqlalchemy as sa
from core.jobs.queue import Job, JobQueue, Requester, job_table
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Id, Partial, define_table, new_metadata

class NoteRow(TypedDict):
    id: Id
    size: int

note = define_table("note", new_metadata(), NoteRow)

def update(**columns: Unpack[Partial[NoteRow]]) -> None: ...

async def use(db: Connection, row: NoteRow, changes: Partial[NoteRow]) -> None:
    (await rows.fetch_all(db, sa.select(note).where(note.c.size > 1)))[0]["size"] + 1
    (await rows.fetch_all(db, sa.select(note)))[0]["sise"]  # error
    await rows.fetch_all(db, sa.select(note.c.size))  # error
    sa.select(note).where(note.c.sise > 1)  # error
    (await rows.fetch_values(db, sa.select(note.c.size)))[0] + "a"  # error
    [size + 1 for _, size in await rows.fetch_tuples(db, sa.select(note.c.id, note.c.size))]
    await rows.insert(db, note, {"id": "a", "size": 1})
    await rows.insert(db, note, {"id": "a"})  # error
    await rows.insert_all(db, note, [{"id": "a", "size": "1"}])  # error
    await rows.update(db, note, "a", {"size": note.c.size + 1})
    await rows.update(db, note, "a", row)
    await rows.update(db, note, "a", changes)
    await rows.update(db, note, "a", {**changes, "size": 2})
    await rows.update(db, note, "a", {"sise": 1})  # error
    await rows.update_where(db, note, {"size": "1"})  # error
    await rows.filter_by(db, note, size=1)
    await rows.filter_by(db, note, sise=1)  # error
    await rows.filter_in(db, note, "id", ["a"], "size")
    await rows.filter_in(db, note, "id", ["a"], "sise")  # error
    changes["sise"] = 1  # error
    update(size=1)
    update(sise=1)  # error

class JobParameters(TypedDict, total=False):
    size: int

async def use_jobs(db: Connection, requester: Requester) -> None:
    jobs = JobQueue(job_table("job", new_metadata(), JobParameters))
    await jobs.add(db, Job("a", "grow", "b", requester, 0, parameters={"size": 1}))
    await jobs.add(db, Job("a", "grow", "b", requester, 0, parameters={"sise": 1}))  # error
    parameters = (await rows.filter_by(db, jobs.table))[0]["parameters"]
    parameters["size"] + parameters.get("size", 0)
    parameters["sise"]  # error
    parameters.get("sise")  # error
"""


def test_misspelled_columns_are_type_errors(tmp_path: Path) -> None:
    program = tmp_path / "program.py"
    program.write_text(PROGRAM)
    command = [sys.executable, "-m", "mypy", str(program)]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    reported = {int(number) for number in re.findall(r"program.py:(\d+): error", output)}
    lines = enumerate(PROGRAM.splitlines(), 1)
    assert reported == {number for number, line in lines if line.endswith("# error")}, output
