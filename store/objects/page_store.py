"""Storage of the pages of long version histories, in the `versions` space of their container.

A page is written before the key's record references it, never changes, and is deleted once a
mutation has replaced it. `store.purge` deletes the pages that a failed mutation leaves behind.
docs/internals/garbage-collection.md explains why pages need no touch of their blobs.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from core import limits
from core.env import Env
from core.errors import Corrupt, Refused, RingstackError, Unavailable
from store import names
from store.concurrent import map_concurrently
from store.container.containers import ContainerHandle, Containers
from store.container.resumable import ResumableWrites
from store.history import versions
from store.history.paged_history import PagedHistory, PagesNeeded, PagesUnwritten
from store.keyed_lock import KeyedLock
from store.record import VERSIONS, ObjectName, PageRef
from store.register.register_types import MutationResult, Register, StoredRecord
from store.register.registers import Registers

log = logging.getLogger("ringstack.store")

CONCURRENCY = 16  # Pages that one operation reads or writes at a time.
ATTEMPTS_MAX = 200  # Per mutation. Each competing change of the same pages costs about two.

T = TypeVar("T")


class PageStore:
    """Runner of reads and mutations that may need pages. `page_entries` is a page's capacity."""

    def __init__(
        self, env: Env, registers: Registers, containers: Containers, page_entries: int
    ) -> None:
        self._env = env
        self._registers = registers
        self._containers = containers
        self._writes = ResumableWrites(registers, containers)
        self.page_entries = page_entries
        self._locks = KeyedLock()

    async def select(
        self,
        where: ObjectName,
        read: Callable[[], Awaitable[StoredRecord]],
        choose: Callable[[PagedHistory, StoredRecord], T],
    ) -> T:
        """Return `choose` of the key's record, which `read` returns, and of the pages it needs.

        If a concurrent mutation has deleted one of the pages, the record is read again.

        Raises:
            Corrupt: A page is lost (VersionIncomplete).
        """
        pages = PagedHistory(self._env.random_bytes)
        stored = await read()
        while True:
            try:
                return choose(pages, stored)
            except PagesNeeded as needed:
                if not await self._load(where, pages, needed):
                    stored = await read()

    async def mutate(
        self,
        where: ObjectName,
        pages: PagedHistory,
        attempt: Callable[[], Awaitable[MutationResult]],
    ) -> MutationResult:
        """Repeat a mutation of the key's record until it has all its pages, and delete unused ones.

        Raises:
            Corrupt: A page is lost (VersionIncomplete).
            Unavailable: Other mutations keep replacing the same pages (Contended).
        """
        pages.page_entries = self.page_entries
        try:
            try:
                outcome: MutationResult | None = await attempt()
            except PagesNeeded as needed:
                await self._load(where, pages, needed)
                outcome = None
            except PagesUnwritten:
                pages.take_unused(None)  # Another mutation in the queue may write these pages.
                outcome = None
            outcome = outcome or await self._mutate_in_turn(where, pages, attempt)
        except Refused:
            await self._delete(where, pages.take_unused(None))
            raise
        if pages.known:
            await self._delete(where, pages.take_unused(outcome))
        return outcome

    async def _mutate_in_turn(
        self,
        where: ObjectName,
        pages: PagedHistory,
        attempt: Callable[[], Awaitable[MutationResult]],
    ) -> MutationResult:
        """Queue behind this process's other mutations of the key, which need the same pages."""
        with contextlib.suppress(TimeoutError):
            async with self._locks.hold(where, limits.MUTATION_DEADLINE_S):
                for _ in range(ATTEMPTS_MAX):
                    try:
                        return await attempt()
                    except PagesNeeded as needed:
                        await self._load(where, pages, needed)
                    except PagesUnwritten as unwritten:
                        await self._write(where, pages, unwritten)
        raise Unavailable("Contended", "too many concurrent changes of this object's versions")

    async def _load(self, where: ObjectName, pages: PagedHistory, needed: PagesNeeded) -> bool:
        """Read the needed pages, one height after the other. Return False if one is missing."""

        async def load(page: PageRef) -> bool:
            async def use(handle: ContainerHandle) -> StoredRecord:
                return await self._registers.read(_register(handle, page.id))

            stored = await self._containers.with_handle(where.account, where.container, use)
            if stored.exists:
                pages.known[page.id] = names.older_entries(names.decode_object(stored.record))
            elif page.id in pages.missing:  # The key's record was read again since the last miss.
                raise Corrupt(
                    "VersionIncomplete", f"version page {page.id.hex()} of {where.name!r} is lost"
                )
            else:
                pages.missing.add(page.id)
            return stored.exists

        level = needed.pages
        while level:
            if not all(await map_concurrently(level, load, concurrency=CONCURRENCY)):
                return False
            level = [
                entry
                for page in level
                for entry in pages.known[page.id]
                if isinstance(entry, PageRef)
                and needed.page_filter(entry)
                and entry.id not in pages.known
            ]
        return True

    async def _write(self, where: ObjectName, pages: PagedHistory, new: PagesUnwritten) -> None:
        async def write(page_id: bytes) -> None:
            record = versions.page_record(where, new.pages[page_id], self._env.wall_us())
            entry = names.object_entry(record, b"")._replace(frees_space=new.frees_space)
            await self._writes.mutate(
                where._replace(name=page_id.hex(), space=VERSIONS), lambda _: entry
            )
            pages.on_written(page_id)

        await map_concurrently(new.pages, write, concurrency=CONCURRENCY)

    async def _delete(self, where: ObjectName, page_ids: Sequence[bytes]) -> None:
        try:
            if page_ids:
                keys = [page_id.hex() for page_id in page_ids]
                await self._writes.discard(where.account, where.container, keys, VERSIONS)
        except RingstackError as error:
            log.info("unused version pages are deleted later: %s", error.message)


def _register(handle: ContainerHandle, page_id: bytes) -> Register:
    return handle.register(page_id.hex().encode(), VERSIONS)
