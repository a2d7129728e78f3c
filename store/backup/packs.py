"""The chunks of a repository, which are stored in packs and found through a local index.

The index is a SQLite database, so memory does not grow with the repository. It is only a cache of
the packs' headers, and is compared with the repository before each use.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import sqlite3
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from functools import partial
from typing import NamedTuple

from core.env import Buffer
from core.errors import Corrupt, NotFound, Unavailable
from core.limits import KIB, MIB
from store.backup.format import NONCE_BYTES, BlockHeader
from store.backup.repository import Repository
from store.concurrent import map_concurrently

BLOCK_BYTES = 256 * KIB  # Chunks are compressed, encrypted and downloaded in blocks of this size.
PACK_BYTES = 12 * MIB
CHUNK_OVERHEAD_BYTES = 256  # The memory that a chunk needs in addition to its data.
HEADER_GUESS_BYTES = 8 * KIB
UPLOADS_MAX = 3
CACHE_BYTES = 24 * MIB
QUERY_IDS = 500
# A pack of metadata has two files, because its loss would make intact data unreachable.
DATA_FILES, METADATA_FILES = (".data",), (".meta", ".copy")
RETIRED = ".retired"  # An empty file. New backups do not rely on its pack, and a prune deletes it.
FILE = re.compile(r"([0-9a-f]{2}/[0-9a-f]{30})(\.(?:data|meta|copy|retired))")

SCHEMA = """
    CREATE TABLE IF NOT EXISTS pack (
        number INTEGER PRIMARY KEY, name UNIQUE, is_metadata, size, is_retired DEFAULT 0);
    CREATE TABLE IF NOT EXISTS block (
        pack, number, start, size, PRIMARY KEY (pack, number)) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS chunk (id, pack, block, size, PRIMARY KEY (id, pack)) WITHOUT ROWID;
    -- The pages and page lists that are stored together with everything that they reference.
    CREATE TABLE IF NOT EXISTS complete (id PRIMARY KEY) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS range (id PRIMARY KEY, digest, pages, record_count) WITHOUT ROWID;
    CREATE TEMP TABLE IF NOT EXISTS file (name, suffix, size, PRIMARY KEY (name, suffix));
    PRAGMA cache_size = -16000;
"""
RETIRE_QUERY = """
    UPDATE pack SET is_retired = 1 WHERE NOT is_retired AND (
        EXISTS (SELECT 1 FROM file WHERE name = pack.name AND suffix = '.retired')
        OR is_metadata >= (SELECT count(*) FROM file WHERE name = pack.name AND size = pack.size))
"""
LOCATE_QUERY = """
    SELECT name, is_metadata, start, block.size FROM chunk
    JOIN block ON block.pack = chunk.pack AND block.number = chunk.block
    JOIN pack ON pack.number = chunk.pack WHERE id = ? ORDER BY is_retired
"""

Block = dict[bytes, Buffer]  # The data of chunks, by ID.
Progress = Callable[[str], None]  # Receives the current state. It is called very often.


class Pack(NamedTuple):
    """A pack, with its number in the local index."""

    number: int
    name: str
    is_metadata: bool

    @property
    def files(self) -> list[str]:
        """The names of the pack's identical files."""
        return [self.name + each for each in (METADATA_FILES if self.is_metadata else DATA_FILES)]


class Packs:
    """The reader of a repository's chunks. Every method may raise the errors of `Target`.

    `damaged` has the names of the files in which this reader has found damage.
    """

    def __init__(self, repository: Repository, index: sqlite3.Connection) -> None:
        self.repository = repository
        self.index = index
        self.directory = f"{repository.cipher.directory}packs/"
        self.damaged: set[str] = set()
        self._blocks: OrderedDict[tuple[str, int], tuple[Block, int]] = OrderedDict()
        self._cached_bytes = 0
        self._missing: set[str] = set()
        self._listing = asyncio.Lock()
        index.rollback()
        index.executescript(SCHEMA)

    async def refresh(self, progress: Progress) -> None:
        """Make the index match the repository. A writer must have claimed the repository first."""
        await self._list_files()
        changed = self.remove("name NOT IN (SELECT name FROM file)")
        self.remove("size IS NULL")  # The header was unreadable, and may have been repaired.
        await self._add_new_packs(progress)
        if changed + self.index.execute(RETIRE_QUERY).rowcount:
            self._forget_complete()
        self.index.commit()

    async def check_present(self, progress: Progress) -> None:
        """Raise Unavailable if a pack on which a new backup may rely has gone since `refresh`.

        A listing is not atomic, so the first one may have shown a pack without its marker.
        """
        usable = set(self.select("NOT is_retired"))
        await self.refresh(progress)
        if usable.difference(self.select("NOT is_retired")):
            text = "files of the repository have disappeared during the backup: try again"
            raise Unavailable("BadRepository", text)

    async def _list_files(self) -> None:
        index = self.index
        index.execute("DELETE FROM file")
        async for page in self.repository.target.files(self.directory):
            matches = filter(None, map(FILE.fullmatch, page))
            rows = [(*match.groups(), page[match[0]]) for match in matches]
            index.executemany("INSERT OR REPLACE INTO file VALUES (?, ?, ?)", rows)

    async def _add_new_packs(self, progress: Progress) -> None:
        self.index.execute(
            "INSERT OR IGNORE INTO pack (name, is_metadata) "
            "SELECT name, max(suffix IN ('.meta', '.copy')) FROM file GROUP BY name"
        )
        unread = self.select("size IS NULL")
        for start in range(0, len(unread), QUERY_IDS):
            progress(f"reading the index of the repository: {start:,} of {len(unread):,} packs")
            await map_concurrently(unread[start : start + QUERY_IDS], self._load, concurrency=8)

    def _forget_complete(self) -> None:
        self.index.execute("DELETE FROM complete")

    def select(self, condition: str) -> list[Pack]:
        """Return the packs that match a constant SQL condition."""
        query = f"SELECT number, name, is_metadata FROM pack WHERE {condition} ORDER BY number"  # noqa: S608
        return [Pack(*row) for row in self.index.execute(query)]

    def remove(self, condition: str) -> int:
        """Remove the packs that match a constant SQL condition from the index, and count them."""
        count = self.index.execute(f"DELETE FROM pack WHERE {condition}").rowcount  # noqa: S608
        if count:
            self.index.execute("DELETE FROM chunk WHERE pack NOT IN (SELECT number FROM pack)")
            self.index.execute("DELETE FROM block WHERE pack NOT IN (SELECT number FROM pack)")
        return count

    async def _load(self, pack: Pack) -> None:
        for file in pack.files:
            with contextlib.suppress(Corrupt):
                data = await self._get(file, 0, HEADER_GUESS_BYTES)
                if (end := 4 + int.from_bytes(data[:4], "big")) > len(data):
                    data = await self._get(file, 0, end)
                blocks = self._header(pack, file, data)
                self.index.executemany(
                    "INSERT OR IGNORE INTO chunk VALUES (?, ?, ?, ?)",
                    (
                        (chunk_id, pack.number, number, size)
                        for number, block in enumerate(blocks)
                        for chunk_id, size in block.chunks.items()
                    ),
                )
                self.index_blocks(pack, end, blocks)
                return

    def _header(self, pack: Pack, file: str, data: bytes) -> list[BlockHeader]:
        sealed = data[4 : 4 + int.from_bytes(data[:4], "big")]
        try:
            return self.repository.cipher.open(sealed, f"pack {pack.name}", list[BlockHeader])
        except Corrupt:
            self.damaged.add(file)
            raise

    def index_blocks(self, pack: Pack, start: int, blocks: Sequence[BlockHeader]) -> None:
        """Record the locations of a pack's blocks, which begin at the offset `start`."""
        for number, block in enumerate(blocks):
            row = (pack.number, number, start, block.size_bytes)
            self.index.execute("INSERT INTO block VALUES (?, ?, ?, ?)", row)
            start += block.size_bytes
        self.index.execute("UPDATE pack SET size = ? WHERE number = ?", (start, pack.number))

    def stored(self, ids: Sequence[bytes]) -> set[bytes]:
        """Return those of the chunk IDs on which a new backup may rely."""
        return self._among("chunk JOIN pack ON number = pack AND NOT is_retired", ids)

    def complete(self, ids: Sequence[bytes]) -> set[bytes]:
        """Return those of the pages and page lists that a new backup need not examine."""
        return self._among("complete", ids)

    def _among(self, table: str, ids: Sequence[bytes]) -> set[bytes]:
        matches: set[bytes] = set()
        for start in range(0, len(ids), QUERY_IDS):
            batch = ids[start : start + QUERY_IDS]
            query = f"SELECT id FROM {table} WHERE id IN ({','.join('?' * len(batch))})"  # noqa: S608
            matches.update(row[0] for row in self.index.execute(query, batch))
        return matches

    async def retire(self, packs: Iterable[Pack]) -> None:
        """Mark packs in the repository, so that no later backup relies on them."""
        names = [self.directory + pack.name + RETIRED for pack in packs]
        put = self.repository.target.put
        await map_concurrently(names, lambda name: put(name, b""), concurrency=8)

    # -- Reading ----------------------------------------------------------------------------------

    async def _get(self, file: str, start: int = 0, length: int | None = None) -> bytes:
        try:
            return await self.repository.target.get(self.directory + file, start, length)
        except NotFound:
            self._missing.add(file)
        except Corrupt:
            self.damaged.add(file)
        return b""  # The empty result fails its verification.

    def _open(self, file: str, sealed: bytes | memoryview) -> Block:
        try:
            return dict(self.repository.cipher.open(sealed, "block", dict[bytes, bytes]))
        except Corrupt:
            self.damaged.add(file)
            return {}

    async def read(self, chunk_id: bytes) -> bytes:
        """Return a chunk from any of its copies, or raise Corrupt."""
        for _ in range(2):
            gone: list[Pack] = []
            copies = self.index.execute(LOCATE_QUERY, (chunk_id,)).fetchall()
            for name, is_metadata, start, size in copies:
                for file in (pack := Pack(0, name, is_metadata)).files:
                    if (data := (await self._block(file, start, size)).get(chunk_id)) is not None:
                        self.damaged.difference_update(*(each.files for each in gone))
                        return bytes(data)
                if self._missing.issuperset(pack.files):
                    gone.append(pack)
            await self._follow_prune(gone)
        raise Corrupt("DamagedBackup", "a pack of the repository is damaged or missing")

    async def _follow_prune(self, gone: Sequence[Pack]) -> None:
        """Index the new packs if one has gone since the last listing. A prune has rewritten it."""
        query = "SELECT 1 FROM file WHERE name = ? AND suffix != '.retired'"
        async with self._listing:
            if any(self.index.execute(query, (pack.name,)).fetchone() for pack in gone):
                await self._list_files()
                await self._add_new_packs(lambda _: None)

    async def _block(self, file: str, start: int, size: int) -> Block:
        if (key := (file, start)) in self._blocks:
            self._blocks.move_to_end(key)
            return self._blocks[key][0]
        block = self._open(file, await self._get(file, start, size))
        if key not in self._blocks:
            cost = sum(map(len, block.values())) + CHUNK_OVERHEAD_BYTES * (len(block) + 1)
            self._blocks[key] = block, cost
            self._cached_bytes += cost
        while self._cached_bytes > CACHE_BYTES:
            self._cached_bytes -= self._blocks.popitem(last=False)[1][1]
        return block

    async def read_pack(self, pack: Pack) -> Block:
        """Download and verify all files of a pack, and return the chunks that are intact."""
        query = "SELECT start, size FROM block WHERE pack = ?"
        locations, chunks = self.index.execute(query, (pack.number,)).fetchall(), Block()

        def open_file(file: str, data: bytes) -> None:
            with contextlib.suppress(Corrupt):
                self._header(pack, file, data)
            for start, size in locations:
                chunks.update(self._open(file, memoryview(data)[start : start + size]))

        for file in pack.files:
            await self.repository.env.offload(partial(open_file, file, await self._get(file)))
        return chunks


class _OpenPack:
    def __init__(self, pack: Pack) -> None:
        self.pack = pack
        self.blocks: list[Block] = [{}]
        self.size_bytes = self.block_bytes = 0


class PackWriter:
    """The writer of new chunks, which `writing` provides. `sent_bytes` counts the uploads."""

    def __init__(self, packs: Packs) -> None:
        self._packs = packs
        self._open: dict[bool, _OpenPack] = {}
        self.uploads: list[asyncio.Task[None]] = []
        self.sent_bytes = 0

    async def add(self, chunks: Block, *, is_metadata: bool = False) -> None:
        """Add those of the chunks that the repository lacks. Wait while uploads are behind."""
        index, rows = self._packs.index, []
        stored = self._packs.stored(list(chunks))
        for chunk_id, data in chunks.items():
            if chunk_id in stored:
                continue
            current = self._open.get(is_metadata) or self._start_pack(is_metadata=is_metadata)
            if current.block_bytes and current.block_bytes + len(data) > BLOCK_BYTES:
                current.blocks.append({})
                current.block_bytes = 0
            current.blocks[-1][chunk_id] = data
            current.block_bytes += len(data)
            current.size_bytes += len(data) + CHUNK_OVERHEAD_BYTES
            rows.append((chunk_id, current.pack.number, len(current.blocks) - 1, len(data)))
            if current.size_bytes >= PACK_BYTES:
                self.uploads.append(asyncio.create_task(self._upload(self._open.pop(is_metadata))))
        index.executemany("INSERT INTO chunk VALUES (?, ?, ?, ?)", rows)
        await self._wait_for_uploads(UPLOADS_MAX - 1)

    def _start_pack(self, *, is_metadata: bool) -> _OpenPack:
        digits = self._packs.repository.env.random_bytes(16).hex()
        row = f"{digits[:2]}/{digits[2:]}", is_metadata
        cursor = self._packs.index.execute(
            "INSERT INTO pack (name, is_metadata) VALUES (?, ?)", row
        )
        self._open[is_metadata] = _OpenPack(Pack(cursor.lastrowid or 0, *row))
        return self._open[is_metadata]

    async def _wait_for_uploads(self, remaining: int) -> None:
        while len(self.uploads) > remaining:
            # A failed upload stays in the list, so that `flush` fails too.
            await asyncio.shield(oldest := self.uploads[0])
            if oldest in self.uploads:
                self.uploads.remove(oldest)

    async def _upload(self, full: _OpenPack) -> None:
        repository, headers = self._packs.repository, list[BlockHeader]()
        nonces = [repository.env.random_bytes(NONCE_BYTES) for _ in range(len(full.blocks) + 1)]

        def seal() -> bytes:
            parts: list[bytes] = []
            for block in full.blocks:
                parts += (sealed := repository.cipher.seal(block, "block", nonces.pop()))
                sizes = {chunk_id: len(data) for chunk_id, data in block.items()}
                headers.append(BlockHeader(sum(map(len, sealed)), sizes))
                block.clear()
            header = repository.cipher.seal(headers, f"pack {full.pack.name}", nonces.pop())
            return b"".join((sum(map(len, header)).to_bytes(4, "big"), *header, *parts))

        data = await repository.env.offload(seal)
        for file in full.pack.files:
            await repository.target.put(self._packs.directory + file, data)
            self.sent_bytes += len(data)
        self._packs.index_blocks(full.pack, 4 + int.from_bytes(data[:4], "big"), headers)

    async def flush(self) -> None:
        """Wait until all chunks are stored, and only then commit the index."""
        while self._open:
            self.uploads.append(asyncio.create_task(self._upload(self._open.popitem()[1])))
        await self._wait_for_uploads(0)
        self._packs.index.commit()


@contextlib.asynccontextmanager
async def writing(packs: Packs) -> AsyncIterator[PackWriter]:
    """Yield a writer. When the block ends without an error, all of its chunks are stored."""
    writer = PackWriter(packs)
    try:
        yield writer
        await writer.flush()
    finally:
        for upload in writer.uploads:
            upload.cancel()
        await asyncio.gather(*writer.uploads, return_exceptions=True)
        packs.index.rollback()  # The next refresh finds the packs that were uploaded.
