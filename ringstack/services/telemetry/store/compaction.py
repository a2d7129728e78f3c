"""Compaction of points: seal the log, merge blocks and delete replaced objects.

Each step writes new blocks and then updates the manifest with compare-and-swap. If the swap fails,
the new blocks are later deleted with all other unreferenced blocks. Any number of processes may
therefore compact concurrently and may crash at any time.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Iterable, Iterator
from functools import partial

from core.env import Env
from core.errors import Corrupt, RingstackError
from core.observability.damage import DAMAGE, TELEMETRY
from ringstack.services.telemetry.store import merging
from ringstack.services.telemetry.store.block import BlockWriter
from ringstack.services.telemetry.store.head import Head
from ringstack.services.telemetry.store.journal import CONTAINER, Journal
from ringstack.services.telemetry.store.manifest import BlockRef, Manifest, Run
from ringstack.services.telemetry.store.reader import (
    BlockReader,
    ChunkRef,
    Columns,
    MetricLocation,
    decode_chunk,
)
from store.concurrent import map_concurrently
from store.log_objects import Objects
from store.shared_log import LOG, entry_name

log = logging.getLogger("ringstack.meter")

HEAD_POINTS_MAX = 1_000_000  # About 25 MB.
HEAD_ENTRIES_MAX = 2048  # A starting process reads all entries, which takes a few seconds.
HEAD_AGE_US = 2 * 3600 * 1_000_000
POLL_INTERVAL_S = 15.0
CLEANUP_INTERVAL_S = 600.0
ORPHAN_AGE_US = 3600 * 1_000_000  # A block that is still unreferenced at this age is deleted.
BLOCKS = "block/"
METRICS_PER_BATCH = 1000
LIST_PAGE_SIZE = 1000
CONCURRENT_DELETES = 8


def is_due(head: Head, now_us: int) -> bool:
    """Return True if the log entries in `head` are large or old enough to write to blocks."""
    if not head.entries:
        return False
    large = head.points >= HEAD_POINTS_MAX or head.entries >= HEAD_ENTRIES_MAX
    return large or abs(now_us - head.since_us) >= HEAD_AGE_US


class Compactor:
    """Background task that keeps the blocks few and large."""

    def __init__(self, env: Env, objects: Objects, journal: Journal, reader: BlockReader) -> None:
        self._env = env
        self._objects = objects
        self._journal = journal
        self._reader = reader
        self.woken = asyncio.Event()

    async def run(self) -> None:
        """Run compaction steps as they become due, forever.

        The first pass handles the log entries left by an earlier process.
        """
        loop = asyncio.get_running_loop()
        cleaned_at_s = loop.time()
        self.woken.set()
        while True:
            try:
                async with asyncio.timeout(POLL_INTERVAL_S * (1 + self._env.random())):
                    await self.woken.wait()
            except TimeoutError:
                pass
            self.woken.clear()
            try:
                await self._journal.view(())
                if is_due(self._journal.heads[0], self._env.wall_us()):
                    await self.seal()
                    await self.merge()
                if loop.time() >= cleaned_at_s + CLEANUP_INTERVAL_S:
                    cleaned_at_s = loop.time()
                    await self.clean_up()
            except RingstackError as error:
                if isinstance(error, Corrupt):
                    DAMAGE.report(TELEMETRY)
                log.warning("compaction of points failed and will be retried: %s", error.message)
                await asyncio.sleep(POLL_INTERVAL_S)

    async def seal(self) -> bool:
        """Write the points in the log to new blocks, and add the blocks to the manifest.

        Return False if the log is empty or another process changed the manifest first.
        """
        frozen = await self._journal.freeze()
        if frozen is None:
            return False
        (manifest, tag), head = frozen
        writer, block_refs, keys = BlockWriter(), [], head.metrics()
        for start in range(0, len(keys), METRICS_PER_BATCH):
            batch = keys[start : start + METRICS_PER_BATCH]
            add_batch = partial(merging.add_head, writer, head, batch, oldest=not manifest.runs)
            await self._env.offload(add_batch)
            block_refs += await self._store(writer)
        writer.finish()
        run = Run((*block_refs, *await self._store(writer)))
        return await self._journal.swap_manifest(
            manifest.with_sealed(run, head.last, self._env.wall_us()), tag
        )

    async def merge(self) -> bool:
        """Merge the newest runs into one, if there are too many runs.

        A run is a set of blocks that were written together. Return False if no merge is needed or
        another process changed the manifest first.
        """
        manifest, tag = await self._journal.current()
        start = merging.first_run_to_merge([run.size for run in manifest.runs])
        if start is None:
            return False
        writer, block_refs = BlockWriter(), []
        async for parts, columns in self._parts(manifest.runs[start:], oldest=start == 0):
            await self._env.offload(partial(_add_parts, writer, parts, columns))
            block_refs += await self._store(writer)
        writer.finish()
        run = Run((*block_refs, *await self._store(writer)))
        return await self._journal.swap_manifest(
            manifest.with_merged(start, run, self._env.wall_us()), tag
        )

    async def _parts(
        self, runs: tuple[Run, ...], *, oldest: bool
    ) -> AsyncIterator[tuple[list[_LocatedPart], Columns]]:
        """Yield the data of the blocks to merge, in batches of limited size.

        Each batch is a list of parts (time ranges of single metrics) and the encoded timestamps and
        values that those parts need. `oldest` is true if no older blocks exist, so that deletion
        markers can be dropped.
        """
        after, now_ns = b"", self._env.wall_us() * 1000
        while keys := await self._reader.keys_after(runs, after, METRICS_PER_BATCH):
            after = keys[-1]
            located = await self._reader.locate(runs, keys)
            all_parts = (
                part
                for key in keys
                for part in _located_parts(key, located[key], now_ns, oldest=oldest)
            )
            for parts in merging.batch_by_points((part, _points(part)) for part in all_parts):
                references = [reference for _, references in parts for reference in references]
                yield parts, await self._reader.columns(references)

    async def _store(self, writer: BlockWriter) -> list[BlockRef]:
        """Store the writer's finished blocks and return their references."""
        block_refs = []
        for block in writer.finished:
            created_us = self._env.wall_us()
            name = f"{BLOCKS}{created_us:016x}-{self._env.random_bytes(8).hex()}"
            await self._objects.add(CONTAINER, name, block.body, "block")
            block_refs.append(
                BlockRef(
                    name, len(block.body), block.index_bytes, block.first, block.last, block.points
                )
            )
        writer.finished.clear()
        return block_refs

    async def clean_up(self) -> None:
        """Delete obsolete blocks and log entries from the object store.

        Merged blocks and log entries that were written to blocks are deleted after a grace period.
        Blocks that a crashed process never added to the manifest are deleted too.
        """
        await self._journal.current()  # The first call also creates the container.
        listed = [name async for name in self._names(BLOCKS)]
        manifest, tag = await self._journal.current()
        now_us = self._env.wall_us()
        pruned = manifest.without_expired(now_us)
        garbage = _garbage_blocks(listed, manifest, pruned, now_us)
        if garbage or pruned.retired != manifest.retired:
            if not await self._journal.swap_manifest(pruned, tag):
                return  # Another process may have added one of these blocks to the manifest.
            await self._remove(garbage)
        end = entry_name(manifest.removable(now_us))
        await self._remove([name async for name in self._names(LOG, end)])

    async def _names(self, prefix: str, end: str = "") -> AsyncIterator[str]:
        """Yield the object names with a prefix, up to and including `end` if it is set."""
        after = ""
        while names := await self._objects.names(CONTAINER, prefix, after, LIST_PAGE_SIZE):
            after = names[-1]
            for name in names:
                if end and name > end:
                    return
                yield name

    async def _remove(self, names: Iterable[str]) -> None:
        await map_concurrently(
            names, partial(self._objects.remove, CONTAINER), concurrency=CONCURRENT_DELETES
        )


def _garbage_blocks(listed: Iterable[str], old: Manifest, new: Manifest, now_us: int) -> list[str]:
    """Return the listed blocks that can be deleted.

    A block qualifies if the `new` manifest does not refer to it, and either the `old` manifest did
    or the block is at least `ORPHAN_AGE_US` old.
    """
    referenced, before = new.names(), old.names()
    return [
        name
        for name in listed
        if name not in referenced
        and (name in before or abs(now_us - _created_us(name)) >= ORPHAN_AGE_US)
    ]


def _created_us(name: str) -> int:
    return int(name.removeprefix(BLOCKS).partition("-")[0], 16)


_LocatedPart = tuple[merging.Part, tuple[ChunkRef, ...]]


def _located_parts(
    key: bytes, located: MetricLocation, now_ns: int, *, oldest: bool
) -> Iterator[_LocatedPart]:
    """Split a metric's stored points into time ranges that can be merged one at a time.

    Yield each range (a `Part`) with references to the stored chunks that overlap it.
    """
    chunk_refs = located.references
    chunks = [reference.chunk for reference in chunk_refs]
    is_reset = located.is_reset and not oldest
    for part in merging.parts_of(key, located.keep_s, chunks, now_ns, is_reset=is_reset):
        yield part, tuple(reference for reference in chunk_refs if part.overlaps(reference.chunk))


def _points(located_part: _LocatedPart) -> int:
    return sum(reference.chunk.points for reference in located_part[1])


def _add_parts(writer: BlockWriter, parts: Iterable[_LocatedPart], columns: Columns) -> None:
    for part, references in parts:
        merging.add_part(
            writer, part, [decode_chunk(reference, columns) for reference in references]
        )
