"""The log of a store of points and its manifest: what counts at this moment, whoever wrote it.

Promises: `append` returns when an entry is durable and counts; a view has every entry whose `append` had returned before it was asked
for, in any process. Entries have numbers without gaps, and each name is written once. The newest one is never removed: so a listing
behind the last that is known tells with one question that there is no other.

A process that slept may write an entry where others had one and removed it. It notices, because the manifest covers that number
by then, and writes it again; who reads such an entry notices in the same way.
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
from meterd.store.entry import Arrived, Entry
from meterd.store.head import Head, Recent, recent_of
from meterd.store.manifest import Manifest, Run
from store.concurrent import each
from volume.objects import DATA_MARK, Objects, Piece

log = logging.getLogger("ringstack.meter")

ROOM = "points"
LOG = "log/"
MANIFEST = "manifest"
NONCE_BYTES = 8
ENTRY_POINTS_MAX = 50_000  # of several writers together
LISTED_MAX = 32  # some 50 MB if all are as large as they may be
READ_AT_ONCE = 16
NO_ENTRY = Entry(0, (), ())


def entry_name(number: int) -> str:
    """Names sort as numbers do."""
    return f"{LOG}{number:012x}"


class View(NamedTuple):
    """What counts at one moment: blocks, and what is newer of the metrics that were asked for."""

    runs: tuple[Run, ...]
    recent: dict[bytes, Recent]


class Current(NamedTuple):
    """The manifest, and what changes it: see `Journal.change`."""

    manifest: Manifest
    tag: str


class _Change:
    """What somebody wants to be in the log."""

    def __init__(self, forgotten: Sequence[bytes], arrived: Sequence[Arrived]) -> None:
        self.forgotten = forgotten
        self.arrived = arrived
        self.points = sum(len(one.timestamps) for one in arrived)
        self.done = False
        self.error: RingstackError | None = None


class Journal:
    """One process's end of the log."""

    def __init__(self, env: Env, objects: Objects) -> None:
        self._env = env
        self._objects = objects
        self._current = Current(Manifest(), "")
        self._heads = [Head(0)]
        self._turn = asyncio.Lock()
        self._waiting: list[_Change] = []
        self._asked = 0  # views so far
        self._answered = 0  # the last that was asked for before we looked for news

    @property
    def heads(self) -> Sequence[Head]:
        """What is in no block yet, the oldest first."""
        return self._heads

    @property
    def _last(self) -> int:
        return self._heads[-1].last

    # -- reading -------------------------------------------------------------------------------

    async def view(self, keys: Collection[bytes]) -> View:
        """What counts now. Raises Unavailable."""
        async with self._informed():
            return View(self._current.manifest.runs, recent_of(self._heads, keys))

    async def keys_after(self, key: bytes, limit: int) -> tuple[View, list[bytes]]:
        """The next metrics of which the log has points, and a view of them."""
        async with self._informed():
            news = sorted({one for head in self._heads for one in head.keys_after(key, limit)})[
                :limit
            ]
            return View(self._current.manifest.runs, recent_of(self._heads, news)), news

    @asynccontextmanager
    async def _informed(self) -> AsyncIterator[None]:
        """A turn with everything that had been written when it was asked for; those who wait together ask once."""
        self._asked += 1
        number = self._asked
        async with self._turn:
            if self._answered < number:
                asked = self._asked
                await self._catch_up()
                self._answered = asked
            yield

    async def _catch_up(self) -> None:
        """Read what others have written."""
        if not self._current.tag:
            await self._refresh()
        while True:
            last = self._last
            names = await self._objects.names(ROOM, LOG, entry_name(last), LISTED_MAX)
            if not names:
                return
            found = await each(names, self._read, at_once=READ_AT_ONCE)
            await self._refresh()
            for name, entry in zip(names, found, strict=True):
                if entry is not None and name == entry_name(self._last + 1):
                    self._heads[-1].add(entry)
            if self._last == last:
                raise Corrupt("LostEntry", f"{entry_name(last + 1)} is missing from the log")

    async def _read(self, name: str) -> Entry | None:
        """An entry; None if it has gone. One that is damaged is empty: nobody shall wait for it for ever."""
        for _ in range(2):
            try:
                piece = await self._objects.find(ROOM, name)
                return entries.decode(await self._objects.read(piece, 0, piece.size), name)
            except NotFound:
                return None
            except Corrupt as error:
                log.error("points are lost: %s", error.message)
        return NO_ENTRY

    # -- writing -------------------------------------------------------------------------------

    async def append(self, forgotten: Sequence[bytes], arrived: Sequence[Arrived]) -> None:
        """Write an entry, together with all who wait. Raises Unavailable, Full: then it may count or not."""
        change = _Change(forgotten, arrived)
        self._waiting.append(change)
        try:
            async with self._turn:
                if not change.done and change.error is None:
                    await self._write_waiting(change)
        finally:
            if change in self._waiting:
                self._waiting.remove(change)
        if change.error is not None:
            raise copy_error(change.error)

    async def _write_waiting(self, first: _Change) -> None:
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

    async def _write(self, group: Sequence[_Change]) -> None:
        forgotten = tuple(key for change in group for key in change.forgotten)
        arrived = tuple(one for change in group for one in change.arrived)
        entry = Entry(self._env.wall_us(), forgotten, arrived)
        body = entries.encode(entry, self._env.random_bytes(NONCE_BYTES))
        if not self._current.tag:
            await self._catch_up()
        while True:
            number = self._last + 1
            try:
                await self._objects.add(ROOM, entry_name(number), body, DATA_MARK)
            except (
                PreconditionFailed
            ):  # by another process, or by an earlier try of ours: twice does no harm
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

    # -- the manifest --------------------------------------------------------------------------

    async def current(self) -> Current:
        """The manifest as it is now."""
        async with self._turn:
            await self._refresh()
            return self._current

    async def freeze(self) -> tuple[Current, Head] | None:
        """What is to become blocks next: it does not change any more. None if there is nothing."""
        async with self._informed():
            if len(self._heads) == 1:
                if not self._heads[0].entries:
                    return None
                self._heads.append(Head(self._last))
            return self._current, self._heads[0]

    async def change(self, wanted: Manifest, tag: str) -> bool:
        """Replace the manifest if it still is what had this tag; False when it is not. Raises Unavailable: then it may be."""
        async with self._turn:
            try:
                await self._objects.swap(ROOM, MANIFEST, manifests.encode(wanted), tag)
            except PreconditionFailed:
                log.info("another process has changed the manifest of points")
            await self._refresh()
            return self._current.manifest == wanted

    async def _refresh(self) -> None:
        """Have the manifest as it is now."""
        while True:
            piece = await self._find_manifest()
            if piece.tag == self._current.tag:
                return
            try:
                body = await self._objects.read(piece, 0, piece.size)
            except NotFound:
                continue  # it has been replaced since
            self._take(Current(manifests.decode(body), piece.tag))
            return

    async def _find_manifest(self) -> Piece:
        try:
            return await self._objects.find(ROOM, MANIFEST)
        except NotFound:
            await self._objects.make(ROOM, None)
        try:
            await self._objects.add(ROOM, MANIFEST, manifests.encode(Manifest()), "state")
        except PreconditionFailed:
            log.debug("another process was faster")
        return await self._objects.find(ROOM, MANIFEST)

    def _take(self, current: Current) -> None:
        """Let go of what is in blocks now. If others have cut the log elsewhere, it is read again from there."""
        self._current = current
        covered = current.manifest.covered
        self._heads = [head for head in self._heads if head.last > covered]
        if not self._heads or self._heads[0].after < covered:
            self._heads = [Head(covered)]
            self._answered = 0
