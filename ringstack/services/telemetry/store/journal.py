"""The log and manifest of the point store, consistent across all processes.

`append` returns once the entry is durable and visible. A view includes every entry whose `append`
returned, in any process, before the view was requested. `store.shared_log` has the protocol.
Writing an entry twice is harmless, so a writer that is unsure of the outcome writes it again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager
from typing import NamedTuple

from core.env import Env
from core.errors import Corrupt, RingstackError, copy_error
from core.observability.damage import DAMAGE, TELEMETRY_POINTS
from ringstack.services.telemetry.store import entry as entries
from ringstack.services.telemetry.store import manifest as manifests
from ringstack.services.telemetry.store.entry import Entry, MetricPoints
from ringstack.services.telemetry.store.head import Head, Recent, recent_of
from ringstack.services.telemetry.store.manifest import Manifest, Run
from store.log_objects import Objects
from store.shared_log import AppendResult, SharedLog

log = logging.getLogger("ringstack.meter")

CONTAINER = "points"
NONCE_BYTES = 8
ENTRY_POINTS_MAX = 50_000  # Total over the writers that share one entry.
NO_ENTRY = Entry(0, (), ())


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


class _Replica:
    """The manifest, and the points of the log entries that its blocks do not cover."""

    def __init__(self) -> None:
        self.manifest = Manifest()
        self.heads = [Head(0)]
        # Number of the last view that was requested before the latest catch-up started.
        self.reads_completed = 0

    @property
    def last(self) -> int:
        return self.heads[-1].last

    @property
    def covered(self) -> int:
        return self.manifest.covered

    def decode_entry(self, name: str, body: bytes) -> Entry:
        return entries.decode(body, name)

    def replace_damaged(self, error: Corrupt) -> Entry:
        """Treat a damaged entry as empty, so that it does not block the log forever."""
        log.error("points were lost because a log entry is damaged: %s", error.message)
        DAMAGE.report(TELEMETRY_POINTS)
        return NO_ENTRY

    def apply(self, entry: Entry) -> None:
        self.heads[-1].add(entry)

    def adopt_manifest(self, body: bytes) -> None:
        """Switch to a manifest, and drop the in-memory points that its blocks now contain.

        Blocks written by another process may cover only part of a head. All heads are then dropped,
        and the log entries that the blocks do not cover are read again.
        """
        self.manifest = manifests.decode(body)
        self.heads = [head for head in self.heads if head.last > self.covered]
        if not self.heads or self.heads[0].after < self.covered:
            self.heads = [Head(self.covered)]
            self.reads_completed = 0


class Journal:
    """One process's handle on the log."""

    def __init__(self, env: Env, objects: Objects) -> None:
        self._env = env
        self._replica = _Replica()
        self._log = SharedLog(objects, CONTAINER, self._replica)
        self._lock = asyncio.Lock()
        self._waiting: list[_PendingAppend] = []
        self._reads_requested = 0  # Number of views requested so far.

    @property
    def heads(self) -> Sequence[Head]:
        """In-memory copies of the log entries not yet written to blocks, oldest first."""
        return self._replica.heads

    @property
    def _current(self) -> TaggedManifest:
        return TaggedManifest(self._replica.manifest, self._log.tag)

    # -- Reading ----------------------------------------------------------------------------------

    async def view(self, keys: Collection[bytes]) -> View:
        """Return an up-to-date view of the given metrics, or raise Unavailable."""
        async with self._up_to_date():
            return View(self._replica.manifest.runs, recent_of(self.heads, keys))

    async def keys_after(self, key: bytes, limit: int) -> tuple[View, list[bytes]]:
        """Return a snapshot of the store and the next metric keys that have points in the log.

        The list has up to `limit` keys after `key`. The snapshot includes those metrics' points
        from the log.
        """
        async with self._up_to_date():
            keys = sorted(
                {metric_key for head in self.heads for metric_key in head.keys_after(key, limit)}
            )[:limit]
            return View(self._replica.manifest.runs, recent_of(self.heads, keys)), keys

    @asynccontextmanager
    async def _up_to_date(self) -> AsyncIterator[None]:
        """Acquire the lock and load every log entry that was written before this call.

        The lock is held until the block ends. One read of the log serves all callers that were
        already waiting when the read began.
        """
        self._reads_requested += 1
        number = self._reads_requested
        async with self._lock:
            if self._replica.reads_completed < number:
                last_requested = self._reads_requested
                await self._catch_up()
                self._replica.reads_completed = last_requested
            yield

    async def _catch_up(self) -> None:
        """Read the entries that other processes have appended."""
        if not self._log.tag:
            await self._refresh()
        await self._log.catch_up()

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
        if not self._log.tag:
            await self._catch_up()
        while True:
            number = self._replica.last + 1
            result = await self._log.append(number, body)
            if result is AppendResult.WRITTEN and self._replica.last == number - 1:
                self._replica.apply(entry)
            else:
                await self._catch_up()
            if result is AppendResult.WRITTEN:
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
            if len(self.heads) == 1:
                if not self.heads[0].entries:
                    return None
                self._replica.heads.append(Head(self._replica.last))
            return self._current, self.heads[0]

    async def swap_manifest(self, replacement: Manifest, tag: str) -> bool:
        """Replace the manifest if its tag is still `tag`, and return whether it succeeded.

        Raises:
            Unavailable: The outcome is unknown.
        """
        async with self._lock:
            await self._log.swap_manifest(manifests.encode(replacement), tag)
            await self._refresh()
            return self._replica.manifest == replacement

    async def _refresh(self) -> None:
        """Reload the manifest if it has changed. The first call creates the log."""
        await self._log.create(manifests.encode(Manifest()))
