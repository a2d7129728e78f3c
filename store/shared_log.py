"""A log with a manifest in one container, which any number of processes may read and append to.

Entries are numbered without gaps, and each name is written once, so exactly one of several
competing writers gets a number. The manifest is replaced by compare-and-swap. It covers the entries
up to a number, which means that it summarizes them. Only covered entries may be deleted. The newest
entry is never deleted, so one listing after the last known entry shows whether newer entries exist.

A process that was paused may write an entry under a number that other processes already used and
deleted. Writers and readers detect such an entry because they read the manifest after the entry,
and the manifest covers its number.

Telemetry's point store and the queue service keep their state in such logs.
"""

from __future__ import annotations

import contextlib
import enum
import logging
from functools import partial
from typing import Generic, Protocol, TypeVar

from core.errors import Corrupt, NotFound, PreconditionFailed
from store.concurrent import map_concurrently
from store.log_objects import DATA_MARK, Objects, VolumeObject

log = logging.getLogger("ringstack.log")

LOG = "log/"
MANIFEST = "manifest"
LIST_PAGE_SIZE = 32  # Bounds the memory of a catch-up, because an entry may have megabytes.
CONCURRENT_READS = 16

EntryT = TypeVar("EntryT")


def entry_name(number: int) -> str:
    """Return the object name of a log entry. Names sort in numeric order."""
    return f"{LOG}{number:012x}"


def entry_number(name: str) -> int:
    """Return the number of the log entry with the given object name."""
    return int(name.removeprefix(LOG), 16)


async def delete_manifest(objects: Objects, container: str) -> None:
    """Start the deletion of a log. A process that loads the log afterwards finds none."""
    with contextlib.suppress(NotFound):
        await objects.remove(container, MANIFEST)


async def delete_container(objects: Objects, container: str) -> None:
    """Finish the deletion of a log after `delete_manifest`, or raise Conflict if it is in use."""
    with contextlib.suppress(NotFound):
        while names := await objects.names(container, "", "", LIST_PAGE_SIZE):
            remove = partial(objects.remove, container)
            await map_concurrently(names, remove, concurrency=CONCURRENT_READS)
    await objects.drop(container)


class AppendResult(enum.Enum):
    """The result of an attempt to append an entry."""

    WRITTEN = enum.auto()  # The entry is part of the log, and durable.
    TAKEN = enum.auto()  # Another writer's entry has the number.
    COVERED = enum.auto()  # The manifest covers the number. The entry may or may not be included.


class Replica(Protocol[EntryT]):
    """One process's in-memory copy of the state that a log describes."""

    @property
    def last(self) -> int:
        """The number of the last entry that the copy reflects."""
        ...

    @property
    def covered(self) -> int:
        """The number of the last entry that the adopted manifest covers."""
        ...

    def decode_entry(self, name: str, body: bytes) -> EntryT:
        """Decode an entry, or raise Corrupt."""
        ...

    def replace_damaged(self, error: Corrupt) -> EntryT:
        """Return a substitute for an entry that cannot be read, or raise the error."""
        ...

    def apply(self, entry: EntryT) -> None:
        """Apply the entry that follows `last`."""
        ...

    def adopt_manifest(self, body: bytes) -> None:
        """Switch to a newer manifest. Afterwards, `last` is at least `covered`."""
        ...


class SharedLog(Generic[EntryT]):
    """One process's handle on a log, which keeps a replica up to date.

    The caller must not run `catch_up`, `refresh`, `create` and `append` concurrently. Every method
    may raise Unavailable or Corrupt.

    Attributes:
        tag: The tag of the adopted manifest, or an empty string if the log does not exist yet.
    """

    def __init__(self, objects: Objects, container: str, replica: Replica[EntryT]) -> None:
        self._objects = objects
        self._container = container
        self._replica = replica
        self.tag = ""

    async def create(self, empty_manifest: bytes) -> None:
        """Create the container and the manifest unless they exist, and load the manifest."""
        await self.refresh()
        if self.tag:
            return
        await self._objects.create_container(self._container, None)
        try:
            await self._objects.add(self._container, MANIFEST, empty_manifest, "state")
        except PreconditionFailed:
            log.debug("another process created the manifest of %s first", self._container)
        await self.refresh()

    async def refresh(self) -> None:
        """Pass the manifest to the replica if it has changed."""
        while True:
            try:
                piece = await self._objects.find(self._container, MANIFEST)
            except NotFound:
                if self.tag:
                    raise Corrupt(
                        "LostManifest", f"the manifest of the log {self._container} is missing"
                    ) from None
                return
            if piece.tag == self.tag:
                return
            try:
                body = await self._read_whole(piece)
            except NotFound:
                continue  # The manifest was replaced after the lookup.
            self._replica.adopt_manifest(body)
            self.tag = piece.tag
            return

    async def catch_up(self) -> None:
        """Apply every entry that was appended before this call."""
        if not self.tag:
            await self.refresh()
        replica = self._replica
        while self.tag:
            last = replica.last
            names = await self.names_after(last, LIST_PAGE_SIZE)
            if not names:
                return
            try:
                entries = await map_concurrently(names, self._load, concurrency=CONCURRENT_READS)
            except Corrupt:
                await self.refresh()
                if replica.last == last:
                    raise
                continue  # A newer manifest may cover the damaged entry.
            await self.refresh()
            for name, entry in zip(names, entries, strict=True):
                if entry is not None and name == entry_name(replica.last + 1):
                    replica.apply(entry)
            if replica.last == last:
                await self._apply_unlisted(entry_name(last + 1))
            if len(names) < LIST_PAGE_SIZE and replica.last >= entry_number(names[-1]):
                return  # Another listing could chase a busy writer forever.

    async def _apply_unlisted(self, name: str) -> None:
        """Apply the next entry, which a listing of later entries lacks, or else its substitute."""
        replica, last = self._replica, self._replica.last
        entry = await self._load(name)
        await self.refresh()
        if replica.last == last:
            missing = Corrupt("LostEntry", f"{name} is missing from the log")
            replica.apply(replica.replace_damaged(missing) if entry is None else entry)

    async def append(self, number: int, body: bytes) -> AppendResult:
        """Try to store the entry that follows the replica's last one, without applying it.

        The log must exist. `body` must contain a nonce, so that a writer recognizes its own entry
        after the store has repeated the write. After an error, the entry may or may not be stored.
        """
        name = entry_name(number)
        try:
            await self._objects.add(self._container, name, body, DATA_MARK)
        except PreconditionFailed:
            if await self._is_another_entry(name, body):
                return AppendResult.TAKEN
        await self.refresh()
        return AppendResult.COVERED if self._replica.covered >= number else AppendResult.WRITTEN

    async def swap_manifest(self, body: bytes, tag: str) -> None:
        """Replace the manifest if its tag is still `tag`. The next `refresh` shows the result."""
        try:
            await self._objects.swap(self._container, MANIFEST, body, tag)
        except PreconditionFailed:
            log.info("another process changed the manifest of %s", self._container)

    async def names_after(self, number: int, limit: int) -> list[str]:
        """Return the object names of up to `limit` stored entries that follow entry `number`."""
        return await self._objects.names(self._container, LOG, entry_name(number), limit)

    async def read(self, name: str) -> bytes | None:
        """Return the bytes of an entry, or None if it was deleted."""
        try:
            return await self._read_whole(await self._objects.find(self._container, name))
        except NotFound:
            return None

    async def remove(self, number: int) -> None:
        """Delete an entry that precedes the last covered entry."""
        assert number < self._replica.covered
        await self._objects.remove(self._container, entry_name(number))

    async def _read_whole(self, piece: VolumeObject) -> bytes:
        return bytes(await self._objects.read(piece, 0, piece.size))

    async def _is_another_entry(self, name: str, body: bytes) -> bool:
        try:
            return await self.read(name) not in {body, None}
        except Corrupt:
            return True  # The catch-up that follows reports the damage.

    async def _load(self, name: str) -> EntryT | None:
        try:
            return await self._read_entry(name)
        except Corrupt as error:
            log.warning("reading %s of %s again: %s", name, self._container, error.message)
        try:
            return await self._read_entry(name)  # The store may now choose another replica.
        except Corrupt as error:
            return self._replica.replace_damaged(error)

    async def _read_entry(self, name: str) -> EntryT | None:
        body = await self.read(name)
        return None if body is None else self._replica.decode_entry(name, body)
