"""The SQLite file that records the import of one bucket.

Every source version is recorded before it is copied. The import can therefore recognize its own
copies after any crash, and it replaces or deletes nothing else.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from itertools import count
from pathlib import Path

from ringstack.importer.plan import Version, oldest_first

SCHEMA = """
PRAGMA journal_mode = WAL;
CREATE TABLE IF NOT EXISTS source (
    key, id, modified_us, etag, size, is_marker, is_latest, listed, applied, position,
    PRIMARY KEY (key, id, modified_us, etag)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS destination (
    key, id, modified_us, etag, size, is_marker, is_latest, listed, applied, position,
    PRIMARY KEY (key, id)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS facts (name, value, PRIMARY KEY (name, value)) WITHOUT ROWID;
"""
OWNED = "owned"  # A fact: the import may change the settings of the destination bucket.
UPDATES_PER_COMMIT = 1000


class Journal:
    """A bucket's journal. With `dry_run`, all changes are discarded."""

    def __init__(self, path: Path, *, dry_run: bool) -> None:
        self._db = sqlite3.connect("" if dry_run and not path.exists() else path)
        self._db.executescript(SCHEMA)
        self._dry_run, self._positions, self._updates = dry_run, count(1), count(1)

    def commit(self) -> None:
        """Make the changes durable."""
        if not self._dry_run:
            self._db.commit()

    def close(self) -> None:
        """Commit and close the file."""
        self.commit()
        self._db.close()

    def reset(self) -> None:
        """Discard the records of an earlier destination bucket."""
        self._db.execute("DELETE FROM source")
        self._db.execute("DELETE FROM facts")

    def facts(self, name: str) -> list[str]:
        """Return the values that are stored under a name."""
        return [
            row[0] for row in self._db.execute("SELECT value FROM facts WHERE name = ?", [name])
        ]

    def set_facts(self, name: str, *values: str) -> None:
        """Durably replace the values of a name."""
        self._db.execute("DELETE FROM facts WHERE name = ?", [name])
        self._db.executemany("INSERT INTO facts VALUES (?, ?)", {(name, value) for value in values})
        self.commit()

    def begin_listings(self) -> None:
        """Turn all source versions into former ones, until they are listed again."""
        self._db.execute("UPDATE source SET position = 0")
        self._db.execute("DELETE FROM destination")

    def add(self, versions: Sequence[Version], *, is_source: bool) -> None:
        """Record a page of a listing."""
        statement = (
            "INSERT INTO source VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?) "
            "ON CONFLICT (key, id, modified_us, etag) DO UPDATE SET size = excluded.size, "
            "is_latest = excluded.is_latest, listed = excluded.listed, position = excluded.position"
            if is_source
            else "INSERT OR IGNORE INTO destination VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
        )
        self._db.executemany(statement, [(*version, next(self._positions)) for version in versions])

    def key_count(self) -> int:
        """Return the number of current and former keys of the source."""
        return int(self._db.execute("SELECT count(DISTINCT key) FROM source").fetchone()[0])

    def each_key(self) -> Iterator[str]:
        """Yield the current and former keys of the source."""
        query, last = "SELECT DISTINCT key FROM source WHERE key > ? ORDER BY key LIMIT 1000", ""
        while keys := [row[0] for row in self._db.execute(query, [last])]:
            yield from keys
            last = keys[-1]

    def histories(self, key: str) -> tuple[list[Version], list[Version], list[Version]]:
        """Return the arguments of `plan_key`."""
        rows = list(self._db.execute("SELECT * FROM source WHERE key = ? ORDER BY position", [key]))
        query = "SELECT * FROM destination WHERE key = ? ORDER BY position DESC"
        return (
            oldest_first([Version(*row[:-1]) for row in rows if row[-1]]),
            [Version(*row[:-1]) for row in rows if not row[-1]],
            [Version(*row[:-1]) for row in self._db.execute(query, [key])],
        )

    def set_applied(self, version: Version, applied: str) -> None:
        """Record a copy's tags and locks. If a crash loses the record, the copy is read again."""
        statement = (
            "UPDATE source SET applied = ? WHERE (key, id, modified_us, etag) = (?, ?, ?, ?)"
        )
        self._db.execute(statement, (applied, *version[:4]))
        if not applied or next(self._updates) % UPDATES_PER_COMMIT == 0:
            self.commit()

    def forget(self, version: Version) -> None:
        """Remove a former version that has no copy."""
        self._db.execute(
            "DELETE FROM source WHERE (key, id, modified_us, etag) = (?, ?, ?, ?)", version[:4]
        )
