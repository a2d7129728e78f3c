"""One backup in the repository, with its extracted archive."""

from __future__ import annotations

import contextlib
import sqlite3
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

from core.aws.principal import ACCOUNT_PREFIX
from core.backup_status import backup_directory
from core.errors import Conflict, Corrupt, NotFound
from core.installation import Installation
from core.real import make_directory
from core.rpc import queue_wire
from ringstack.noded.backup import archive
from ringstack.noded.backup.job import Report
from ringstack.noded.backup.repository_job import (
    INDEX_FILE,
    add_archive,
    open_packs,
    open_repository,
)
from ringstack.noded.backup.snapshot import check_integrity, snapshot_sqlite, table_names
from store import log_objects
from store.backup.format import Manifest
from store.backup.packs import Packs, Progress, writing
from store.backup.reader import BackupReader, printable
from store.backup.repository import Repository

ACCOUNT_LABELS = {log_objects.ACCOUNT: "volume", queue_wire.ACCOUNT: "queues", ".meters": "metrics"}


class StoredBackup:
    """A backup. `files` is the data directory of the node that created it."""

    def __init__(self, name: str, reader: BackupReader, members: Path, report: Report) -> None:
        self.name = name
        self.reader = reader
        self.files = Installation(members / archive.DATA)
        self.database = members / archive.DATABASE
        self.labels: dict[bytes, str] = {}
        self.damage_count = 0
        self.report = report

    def rows(self, table: str, condition: str = "1", **values: object) -> list[dict[str, Any]]:
        """Return the rows of the database that match a constant SQL condition."""
        with contextlib.closing(sqlite3.connect(self.database)) as database:
            if table not in table_names(database):
                return []
            database.row_factory = sqlite3.Row
            query = f"SELECT * FROM {table} WHERE {condition}"  # noqa: S608
            return [dict(row) for row in database.execute(query, values)]

    def find(self, table: str, key: str, condition: str = "1", **values: object) -> dict[str, Any]:
        """Return the row with the ID or the unique name `key`, or raise Refused."""
        kind = table.partition("_")[2]
        matches = self.rows(table, f"id = :key AND {condition}", key=key, **values)
        matches = matches or self.rows(table, f"name = :key AND {condition}", key=key, **values)
        if not matches:
            raise NotFound("NotInBackup", f"backup {self.name} has no {kind} {key}")
        if len(matches) > 1:
            ids = ", ".join(row["id"] for row in matches[:20])
            raise Conflict("Ambiguous", f"several {kind}s are named {key}: choose one of {ids}")
        return matches[0]

    def on_gap(self, range_id: bytes, key: bytes) -> None:
        """Report an entry of the manifest's `unreadable`."""
        self.on_damage(range_id, f"{printable(key)} (already lost before the backup)")

    def on_damage(self, range_id: bytes, name: str) -> None:
        """Report a name that lacks some of its data."""
        self.damage_count += 1
        self.report(f"damaged: {self.labels.get(range_id, 'internal records')}/{name}")


@contextlib.asynccontextmanager
async def open_backup(
    packs: Packs, name: str | None, key: str, report: Report, progress: Progress
) -> AsyncIterator[StoredBackup]:
    """Yield the backup `name`, or the newest one. `key` is the recovery key.

    Raises:
        NotFound: The repository has no such backup for this key.
        Corrupt: The manifest or the archive is damaged.
    """
    name = await packs.repository.select(name)
    await packs.refresh(progress)
    with tempfile.TemporaryDirectory(prefix="backup-") as scratch:
        path, members = Path(scratch, "archive"), Path(scratch, "members")
        try:
            reader = BackupReader(packs, await packs.repository.manifest(name))
            with path.open("wb") as file:  # noqa: ASYNC230
                for chunk_id in reader.manifest.archive:
                    file.write(await packs.read(chunk_id))
        except Corrupt as error:
            others = ", ".join(
                [each for each in await packs.repository.backups() if each != name][-5:]
            )
            text = f"cannot read the database of {name}: {error.message}. Other backups: "
            raise Corrupt(error.code, text + (others or "none")) from None
        make_directory(members)
        archive.extract(path, key, members)
        backup = StoredBackup(name, reader, members, report)
        check_integrity(backup.database)
        projects = backup.rows("identity_project")
        labels = {ACCOUNT_PREFIX + row["id"]: printable(row["name"].encode()) for row in projects}
        backup.labels = await reader.labels(ACCOUNT_LABELS | labels)
        yield backup


@contextlib.contextmanager
def reading_packs(installation: Installation, key: str) -> Iterator[Packs]:
    """Yield the packs with a copy of the node's index, so that a backup can run meanwhile."""
    original = backup_directory(installation) / INDEX_FILE
    with tempfile.TemporaryDirectory(prefix="backup-") as scratch:
        if original.exists():
            try:
                snapshot_sqlite(original, Path(scratch, INDEX_FILE))
            except Corrupt:  # The index is then rebuilt from the repository.
                Path(scratch, INDEX_FILE).unlink(missing_ok=True)
        with open_packs(open_repository(installation, key), Path(scratch, INDEX_FILE)) as packs:
            yield packs


async def import_archive(repository: Repository, path: Path, created_us: int) -> None:
    """Store an archive in an empty repository, as a backup without any data."""
    await repository.claim("0" * 16)
    with contextlib.closing(sqlite3.connect(":memory:")) as index:
        async with writing(Packs(repository, index)) as writer:
            ids = await add_archive(writer, path)
    await repository.commit(Manifest(created_us, 0, ids, [], [], []))
