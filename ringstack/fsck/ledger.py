"""The pieces, version pages and references of a cluster, held in a temporary SQLite file.

Rows are appended in any order and read back sorted by blob ID. SQLite sorts on disk, so memory use
does not depend on the number of rows.
"""

from __future__ import annotations

import heapq
import sqlite3
from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import itemgetter
from typing import NamedTuple

from objectd.maintenance_wire import BlobRow, ReferencingRecord
from ringstack.fsck.pieces import Place
from store.record import Extent

_SCHEMA = """
    PRAGMA journal_mode = OFF;
    PRAGMA temp_store = FILE;
    PRAGMA cache_size = -8000;
    CREATE TABLE piece (blob, device, number, stamp);
    CREATE TABLE record (id INTEGER PRIMARY KEY, range_id, name);
    CREATE TABLE reference (blob, record, policy, blob_size);
    CREATE TABLE disputed (range_id, name, ballot, meta, PRIMARY KEY (range_id, name));
    CREATE TABLE suspect (attempt, record, PRIMARY KEY (attempt, record)) WITHOUT ROWID;
    CREATE TABLE page (id PRIMARY KEY) WITHOUT ROWID;
    CREATE TABLE page_reference (range_id, name, page);
    BEGIN;
"""
_PIECE, _REFERENCE = 0, 1


class Reference(NamedTuple):
    """A record's reference to a blob. `record` is the record's number in the ledger."""

    record: int
    policy: int
    blob_size: int


class BlobEntry(NamedTuple):
    """A blob's stored pieces and the references to it.

    `stamp` is the latest garbage collection pass in which any piece was written or touched.
    `references` must be consumed before the next entry is requested.
    """

    blob: bytes
    places: list[Place]
    stamp: int
    references: Iterator[Reference]


class Ledger:
    """Temporary tables of one fsck run."""

    def __init__(self) -> None:
        # An empty name selects a private file, which disappears even if the process is killed.
        self._db = sqlite3.connect("", isolation_level=None)
        self._db.executescript(_SCHEMA)

    def close(self) -> None:
        """Delete the file."""
        self._db.close()

    def add_pieces(self, device: int, pieces: Iterable[BlobRow]) -> None:
        """Record pieces that a device has listed."""
        rows = ((piece.blob, device, piece.fragment, piece.stamp) for piece in pieces)
        self._db.executemany("INSERT INTO piece VALUES (?, ?, ?, ?)", rows)

    def remove_pieces(self, device: int) -> None:
        """Remove the pieces of a device, before it is listed again."""
        self._db.execute("DELETE FROM piece WHERE device = ?", (device,))

    def pieces(self) -> Iterator[tuple[int, bytes, int]]:
        """Yield the device ID, blob ID and number of every piece, device by device."""
        return self._db.execute("SELECT device, blob, number FROM piece ORDER BY rowid")

    def add_record(self, range_id: bytes, name: bytes, extents: Iterable[Extent]) -> None:
        """Record the blobs that a record references."""
        cursor = self._db.execute("INSERT INTO record VALUES (NULL, ?, ?)", (range_id, name))
        record = cursor.lastrowid
        rows = ((extent.blob, record, extent.policy, extent.blob_size) for extent in extents)
        self._db.executemany("INSERT INTO reference VALUES (?, ?, ?, ?)", rows)

    def add_page(self, page_id: bytes) -> None:
        """Record a stored version page."""
        self._db.execute("INSERT OR IGNORE INTO page VALUES (?)", (page_id,))

    def add_page_reference(self, range_id: bytes, name: bytes, page_id: bytes) -> None:
        """Record that a record references a version page."""
        self._db.execute("INSERT INTO page_reference VALUES (?, ?, ?)", (range_id, name, page_id))

    def unmatched_page_references(self) -> Iterator[tuple[bytes, bytes, bytes]]:
        """Yield the range ID, name and page ID of each reference to a page that was not listed."""
        return self._db.execute("SELECT * FROM page_reference WHERE page NOT IN page")

    def add_disputed(self, row: ReferencingRecord) -> None:
        """Store one replica's version of a record, unless a newer version is already stored."""
        self._db.execute(
            "INSERT INTO disputed VALUES (?, ?, ?, ?) ON CONFLICT (range_id, name) DO UPDATE "
            "SET ballot = excluded.ballot, meta = excluded.meta WHERE excluded.ballot > ballot",
            (row.range_id, row.name, row.ballot, row.meta),
        )

    def disputed(self) -> Iterator[ReferencingRecord]:
        """Yield the newest version of each record that was passed to `add_disputed`."""
        return (ReferencingRecord(*row) for row in self._db.execute("SELECT * FROM disputed"))

    def blobs(self) -> Iterator[BlobEntry]:
        """Yield every blob that is stored or referenced, in the order of their IDs."""
        pieces = self._db.execute(
            "SELECT blob, ?, device, number, stamp FROM piece ORDER BY blob", (_PIECE,)
        )
        references = self._db.execute(
            "SELECT blob, ?, record, policy, blob_size FROM reference ORDER BY blob", (_REFERENCE,)
        )
        merged = heapq.merge(pieces, references, key=itemgetter(0, 1))
        for blob, rows in groupby(merged, itemgetter(0)):
            places: list[Place] = []
            stamp, is_referenced = 0, False
            for kind, group in groupby(rows, itemgetter(1)):
                if kind == _REFERENCE:
                    is_referenced = True
                    yield BlobEntry(blob, places, stamp, (Reference(*row[2:]) for row in group))
                    continue
                for _, _, device, number, piece_stamp in group:
                    places.append((device, number))
                    stamp = max(stamp, piece_stamp)
            if not is_referenced:
                yield BlobEntry(blob, places, stamp, iter(()))

    def add_suspect(self, attempt: int, record: int) -> None:
        """Queue a record whose blobs seem incomplete for recheck number `attempt`."""
        self._db.execute("INSERT OR IGNORE INTO suspect VALUES (?, ?)", (attempt, record))

    def suspects(self, attempt: int) -> Iterator[tuple[int, bytes, bytes]]:
        """Yield the number, range ID and name of each record queued for a recheck."""
        return self._db.execute(
            "SELECT id, range_id, name FROM suspect JOIN record ON id = record WHERE attempt = ?",
            (attempt,),
        )
