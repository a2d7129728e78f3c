"""A backup, and a check that it omits no part of the database."""

from __future__ import annotations

import contextlib
import io
import sqlite3
import tarfile
from collections.abc import Iterable

import pyrage

from ringstack.apid.services import ServiceEntry
from tests.lifecycle.node import Node

ARCHIVE, KEY_FILE = "/tmp/cloud.age", "/tmp/recovery.key"
COLUMNS_QUERY = "SELECT t.name, c.name FROM sqlite_master t, pragma_table_info(t.name) c"


def back_up(node: Node, services: Iterable[ServiceEntry]) -> None:
    """Store a backup in the cloud, and save the recovery key as `KEY_FILE` on the node.

    The backup must have every column that the `services` declare. If a table has rows before and
    after the backup, it must have rows in the backup too.
    """
    schemas = (service.load_schema() for service in services if service.version_table)
    tables = [table for schema in schemas for table in schema.metadata.tables.values()]
    filled_query = " UNION ".join(
        f"SELECT '{table.name}' WHERE EXISTS (SELECT 1 FROM {table.name})"
        for table in tables
        if not table.name.endswith("_job")  # A job table can be empty for just a moment.
    )
    key = node.ringstack("backup", "key").strip()
    node.write_file(KEY_FILE, key.encode())
    filled = set(node.query(filled_query))
    node.ringstack("backup", "create")
    filled &= set(node.query(filled_query))
    assert filled
    with contextlib.closing(sqlite3.connect(":memory:")) as snapshot:
        snapshot.deserialize(_download_snapshot(node, key))
        declared = {(table.name, column.name) for table in tables for column in table.columns}
        missing = declared - set(snapshot.execute(COLUMNS_QUERY))
        assert not missing, f"The backup lacks these columns: {sorted(missing)}"
        emptied = filled - {name for (name,) in snapshot.execute(filled_query)}
        assert not emptied, f"The backup lacks the rows of these tables: {sorted(emptied)}"


def _download_snapshot(node: Node, key: str) -> bytes:
    """Return the SQLite file of the newest archive; see docs/reference/formats/backup.md."""
    node.ringstack("backup", "download", "--output", ARCHIVE)
    identity = pyrage.x25519.Identity.from_str(key)
    archive = pyrage.decrypt(node.path(ARCHIVE).read_bytes(), [identity])
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        snapshot = files.extractfile("database.sqlite")
        assert snapshot is not None
        return snapshot.read()
