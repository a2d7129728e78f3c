"""The log and manifest of the point store, consistent across all processes.

`append` returns once the entry is durable and visible. A view includes every entry whose `append`
returned, in any process, before the view was requested. Entries are numbered without gaps, and each
name is written once. The newest entry is never deleted, so one listing after the last known entry
shows whether newer entries exist.

A process that was paused may write an entry under a number that other processes already used and
deleted. It detects this because the manifest covers that number, and writes the entry again.
Readers detect such an entry in the same way.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager
from typing import NamedTuple

from core.env import Env
from core.errors import Corrupt, NotFound, PreconditionFailed, RingstackError, copy_error
from meterd.store import entry as entries
from meterd.store import manifest as manifests
from meterd.store.entry import Entry, MetricPoints
from meterd.store.head import Head, Recent, recent_of
from meterd.store.manifest import Manifest, Run
from store.concurrent import map_concurrently
from volume.objects import DATA_MARK, Objects, VolumeObject

log = logging.getLogger("ringstack.meter")

CONTAINER = "points"
LOG = "log/"
MANIFEST = "manifest"
NONCE_BYTES = 8
ENTRY_POINTS_MAX = 50_000  # Total over the writers that share one entry.
LIST_PAGE_SIZE = 32  # About 50 MB if all entries have the maximum size.
CONCURRENT_READS = 16
NO_ENTRY = Entry(0, (), ())


def entry_name(number: int) -> str:
    """Return the object name of a log entry. Names sort in numeric order."""
    return f"{LOG}{number:012x}"


class View(NamedTuple):
    """A consistent snapshot of the point store.

    `runs` lists the blocks. `recent` holds the selected metrics' points that are only in the log.
    """

    runs: tuple[Run, ...]
    recent: dict[bytes, Recent]


class TaggedManifest(NamedTuple):
    """The manifest with the tag that `Journal.swap_manifest` needs to replace it."""

    manifest: Manifest
    tag: str


class _PendingAppend:
    """A pending append to the log."""

    def __init__(self, deleted: Sequence[bytes], written: Sequence[MetricPoints]) -> None:
        self.deleted = deleted
        self.written = written
        self.points = sum(len(metric.timestamps) for metric in written)
        self.done = False
        self.error: RingstackError | None = None


class Journal:
    """One process's handle on the log."""

    def __init__(self, env: Env, objects: Objects) -> None:
        self._env = env
        self._objects = objects
        self._current = TaggedManifest(Manifest(), "")
        self._heads = [Head(0)]
        self._lock = asyncio.Lock()
        self._waiting: list[_PendingAppend] = []
        self._reads_requested = 0  # Number of views requested so far.
        # Number of the last view that was requested before the latest catch-up started.
        self._reads_completed = 0

    @property
    def heads(self) -> Sequence[Head]:
        """In-memory copies of the log entries not yet written to blocks, oldest first."""
        return self._heads

    @property
    def _last(self) -> int:
        return self._heads[-1].last

    # -- Reading ----------------------------------------------------------------------------------

    async def view(self, keys: Collection[bytes]) -> View:
        """Return an up-to-date view of the given metrics, or raise Unavailable."""
        async with self._up_to_date():
            return View(self._current.manifest.runs, recent_of(self._heads, keys))

    async def keys_after(self, key: bytes, limit: int) -> tuple[View, list[bytes]]:
        """Return a snapshot of the store and the next metric keys that have points in the log.

        The list has up to `limit` keys after `key`. The snapshot includes those metrics' points
        from the log.
        """
        async with self._up_to_date():
            keys = sorted(
                {metric_key for head in self._heads for metric_key in head.keys_after(key, limit)}
            )[:limit]
            return View(self._current.manifest.runs, recent_of(self._heads, keys)), keys

    @asynccontextmanager
    async def _up_to_date(self) -> AsyncIterator[None]:
        """Acquire the lock and load every log entry that was written before this call.

        The lock is held until the block ends. One read of the log serves all callers that were
        already waiting when the read began.
        """
        self._reads_requested += 1
        number = self._reads_requested
        async with self._lock:
            if self._reads_completed < number:
                last_requested = self._reads_requested
                await self._catch_up()
                self._reads_completed = last_requested
            yield

    async def _catch_up(self) -> None:
        """Read the entries that other processes have appended."""
        if not self._current.tag:
            await self._refresh()
        while True:
            last = self._last
            names = await self._objects.names(CONTAINER, LOG, entry_name(last), LIST_PAGE_SIZE)
            if not names:
                return
            loaded = await map_concurrently(names, self._read, concurrency=CONCURRENT_READS)
            await self._refresh()
            for name, entry in zip(names, loaded, strict=True):
                if entry is not None and name == entry_name(self._last + 1):
                    self._heads[-1].add(entry)
            if self._last == last:
                raise Corrupt("LostEntry", f"{entry_name(last + 1)} is missing from the log")

    async def _read(self, name: str) -> Entry | None:
        """Read an entry, or return None if it was deleted.

        A damaged entry is treated as empty, so that it does not block the log forever.
        """
        for _ in range(2):
            try:
                piece = await self._objects.find(CONTAINER, name)
                return entries.decode(await self._objects.read(piece, 0, piece.size), name)
            except NotFound:
                return None
            except Corrupt as error:
                log.error("points were lost because a log entry is damaged: %s", error.message)
        return NO_ENTRY

    # -- Writing ----------------------------------------------------------------------------------

    async def append(self, deleted: Sequence[bytes], written: Sequence[MetricPoints]) -> None:
        """Append to the log, sharing one entry with other waiting writers.

        After an error, the change may or may not have taken effect.

        Raises:
            Unavailable: The store is unreachable.
            Full: The store has no free space.
        """
        change = _PendingAppend(deleted, written)
        self._waiting.append(change)
        try:
            async with self._lock:
                if not change.done and change.error is None:
                    await self._write_waiting(change)
        finally:
            if change in self._waiting:
                self._waiting.remove(change)
        if change.error is not None:
            raise copy_error(change.error)

    async def _write_waiting(self, first: _PendingAppend) -> None:
        group, points = [first], first.points
        for change in self._waiting:
            if change is not first and points + change.points <= ENTRY_POINTS_MAX:
                group.append(change)
                points += change.points
        try:
            await self._write(group)
        except RingstackError as error:
            for change in group:
                change.error = error
        else:
            for change in group:
                change.done = True
        self._waiting = [change for change in self._waiting if change not in group]

    async def _write(self, group: Sequence[_PendingAppend]) -> None:
        deleted = tuple(key for change in group for key in change.deleted)
        written = tuple(metric for change in group for metric in change.written)
        entry = Entry(self._env.wall_us(), deleted, written)
        body = entries.encode(entry, self._env.random_bytes(NONCE_BYTES))
        if not self._current.tag:
            await self._catch_up()
        while True:
            number = self._last + 1
            try:
                await self._objects.add(CONTAINER, entry_name(number), body, DATA_MARK)
            # Another process or an earlier attempt took this number. Writing the entry twice is
            # harmless.
            except PreconditionFailed:
                await self._catch_up()
                continue
            await self._refresh()
            if self._current.manifest.covered >= number:
                continue
            if self._last == number - 1:
                self._heads[-1].add(entry)
            else:
                await self._catch_up()
            return

    # -- Manifest ---------------------------------------------------------------------------------

    async def current(self) -> TaggedManifest:
        """Fetch and return the current manifest."""
        async with self._lock:
            await self._refresh()
            return self._current

    async def freeze(self) -> tuple[TaggedManifest, Head] | None:
        """Return the manifest and the oldest head, so that its points can be written to blocks.

        A head holds the points of log entries in memory. The returned head no longer changes,
        because later entries go to a newer head. Return None if the log is empty.
        """
        async with self._up_to_date():
            if len(self._heads) == 1:
                if not self._heads[0].entries:
                    return None
                self._heads.append(Head(self._last))
            return self._current, self._heads[0]

    async def swap_manifest(self, replacement: Manifest, tag: str) -> bool:
        """Replace the manifest if its tag is still `tag`, and return whether it succeeded.

        Raises:
            Unavailable: The outcome is unknown.
        """
        async with self._lock:
            try:
                await self._objects.swap(CONTAINER, MANIFEST, manifests.encode(replacement), tag)
            except PreconditionFailed:
                log.info("another process changed the point store manifest")
            await self._refresh()
            return self._current.manifest == replacement

    async def _refresh(self) -> None:
        """Reload the manifest if it has changed."""
        while True:
            piece = await self._find_manifest()
            if piece.tag == self._current.tag:
                return
            try:
                body = await self._objects.read(piece, 0, piece.size)
            except NotFound:
                continue  # The manifest was replaced after the lookup.
            self._adopt_manifest(TaggedManifest(manifests.decode(body), piece.tag))
            return

    async def _find_manifest(self) -> VolumeObject:
        try:
            return await self._objects.find(CONTAINER, MANIFEST)
        except NotFound:
            await self._objects.create_container(CONTAINER, None)
        try:
            await self._objects.add(CONTAINER, MANIFEST, manifests.encode(Manifest()), "state")
        except PreconditionFailed:
            log.debug("another process created the manifest first")
        return await self._objects.find(CONTAINER, MANIFEST)

    def _adopt_manifest(self, current: TaggedManifest) -> None:
        """Switch to a manifest, and drop the in-memory points that its blocks now contain.

        Blocks written by another process may cover only part of a head. All heads are then dropped,
        and the log entries that the blocks do not cover are read again.
        """
        self._current = current
        covered = current.manifest.covered
        self._heads = [head for head in self._heads if head.last > covered]
        if not self._heads or self._heads[0].after < covered:
            self._heads = [Head(covered)]
            self._reads_completed = 0
