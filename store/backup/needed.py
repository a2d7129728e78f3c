"""The set of chunks that some backups reference, as a temporary table of the local index."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from core.errors import Corrupt
from store.backup.format import Manifest, Record, decode_page, decode_page_list
from store.backup.packs import Pack, Packs, Progress
from store.backup.reader import BackupReader, OnDamage, printable

# `policy` and `size` are set only for blobs. `pack` has the preferred copy, or is NULL without one.
SCHEMA = """
    DROP TABLE IF EXISTS needed;
    CREATE TEMP TABLE needed (id PRIMARY KEY, policy, size, pack) WITHOUT ROWID;
"""
LOCATE_QUERY = """
    UPDATE needed SET pack = (
        SELECT number FROM chunk JOIN pack ON number = chunk.pack WHERE id = needed.id
        ORDER BY is_retired, name LIMIT 1)
"""
INSERT = "INSERT OR IGNORE INTO needed (id, policy, size) VALUES (?, ?, ?)"


class NeededChunks:
    """The chunks of the added backups."""

    def __init__(self, packs: Packs, progress: Progress) -> None:
        self._packs = packs
        self._index = packs.index
        self._progress = progress
        self.record_count = 0
        self._index.executescript(SCHEMA)

    async def add(self, manifest: Manifest) -> bool:
        """Add a backup. Return False if a page is unreadable, so that some chunks are unknown."""
        self._index.executemany(INSERT, [(chunk_id, None, 0) for chunk_id in manifest.archive])
        is_whole = True

        async def read_if_new(chunk_id: bytes) -> bytes:
            nonlocal is_whole
            try:
                if self._index.execute(INSERT, (chunk_id, None, 0)).rowcount:
                    return await self._packs.read(chunk_id)
            except Corrupt:
                is_whole = False
            return b"\x90"  # An empty list.

        for stored_range in manifest.ranges:
            for _, page_id in decode_page_list(await read_if_new(stored_range.pages)):
                records = decode_page(await read_if_new(page_id))
                self._index.executemany(INSERT, _references(records))
                self.record_count += len(records)
                self._progress(f"examined {self.record_count:,} records")
        return is_whole

    def locate(self) -> list[Pack]:
        """Choose a copy of each chunk, and return the packs that hold those copies."""
        self._index.execute(LOCATE_QUERY)
        self._index.execute("CREATE INDEX IF NOT EXISTS needed_by_pack ON needed (pack)")
        return self._packs.select("number IN (SELECT pack FROM needed)")

    async def read(self, pack: Pack) -> list[tuple[bytes, int | None, bytes]]:
        """Return the ID, storage policy and data of a pack's chunks, and record those it lacks."""
        intact, chunks = await self._packs.read_pack(pack), []
        query = "SELECT id, policy FROM needed WHERE pack = ?"
        for chunk_id, policy in self._index.execute(query, (pack.number,)).fetchall():
            try:
                data = intact.get(chunk_id) or await self._packs.read(chunk_id)
                chunks.append((chunk_id, policy, bytes(data)))
            except Corrupt:
                self._index.execute("UPDATE needed SET pack = NULL WHERE id = ?", (chunk_id,))
        return chunks

    def has_losses(self) -> bool:
        """Return True if a chunk is missing, or `read` has found it damaged."""
        return bool(self._index.execute("SELECT 1 FROM needed WHERE pack IS NULL").fetchone())

    def is_lost(self, ids: Iterable[bytes]) -> bool:
        """Return True if one of these chunks is missing, or `read` has found it damaged."""
        query = "SELECT 1 FROM needed WHERE id = ? AND pack IS NULL"
        return any(self._index.execute(query, (chunk_id,)).fetchone() for chunk_id in ids)


def _references(records: Iterable[Record]) -> Iterator[tuple[bytes, int | None, int]]:
    for record in records:
        if record.inline is None:
            yield record.digest, None, 0
        for extent in record.blobs():
            yield extent.blob, extent.policy, extent.blob_size


async def verify(
    reader: BackupReader, fraction: float, progress: Progress, on_damage: OnDamage
) -> tuple[int, int]:
    """Check that all chunks of a backup exist, and read a random `fraction` of its packs.

    Return the numbers of the packs that were read and of all its packs. `Packs.damaged` then has
    the damaged files.
    """
    packs, manifest = reader.packs, reader.manifest
    needed = NeededChunks(packs, progress)
    is_whole = await needed.add(manifest)
    used = sorted(needed.locate(), key=lambda _: packs.repository.env.random())
    suspects = set(packs.select("is_retired"))  # They include the files of a wrong size.
    sample = [pack for n, pack in enumerate(used) if n < fraction * len(used) or pack in suspects]
    for number, pack in enumerate(sample):
        progress(f"verified {number:,} of {len(sample):,} packs")
        await needed.read(pack)
    if needed.is_lost(manifest.archive):
        on_damage(b"", "the database and the keys")
    never_stored = set(manifest.lost_blobs)
    for stored_range in manifest.ranges if needed.has_losses() or not is_whole else ():
        async for record in reader.records(stored_range.range_id, on_damage=on_damage):
            if needed.is_lost(
                row[0] for row in _references([record]) if row[0] not in never_stored
            ):
                on_damage(stored_range.range_id, printable(record.name))
    return len(sample), len(used)
