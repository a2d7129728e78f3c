"""Removal of unreachable data: uploads of deleted containers and orphaned parts.

A new container with the same name is a different container, so the process that deletes a container
also removes its uploads. It first writes an expiring purge record. If the process crashes, that
record expires and the expirer of any proxy finishes the work.

A part may be stored after its upload has ended, and its writer then removes it. If the writer
crashed, the expirer removes it, because it checks each part once a day. Overflow records and
pages of older versions are checked in the same way.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from functools import partial

import xxhash

from core.errors import Full, NotFound, RingstackError
from core.limits import LISTING_LIMIT_MAX
from store import envelope, names
from store.concurrent import map_concurrently
from store.container.containers import ContainerHandle, Containers
from store.container.resumable import ResumableWrites
from store.history import versions
from store.history.paged_history import PagedHistory, reference_to
from store.objects.page_store import PageStore
from store.objects.reaper import Reaper
from store.record import (
    PARTS,
    UPLOADS,
    VERSIONS,
    ListQuery,
    ObjectName,
    ObjectRecord,
    PageRef,
    Summary,
)
from store.register.ranges import Ranges
from store.register.register_types import NewRecord, Register, StoredRecord, unchanged_record
from store.register.registers import Registers

log = logging.getLogger("ringstack.store")

DELETED_RANGE = xxhash.xxh3_128_digest(b"deleted containers")
RESUME_AFTER_S = 600  # Long enough for the deletion to have finished or failed, despite clock skew.
CONCURRENCY = 16


class Purge:
    """Cleaner that empties the ranges of deleted containers."""

    def __init__(
        self,
        registers: Registers,
        ranges: Ranges,
        containers: Containers,
        reaper: Reaper,
        pages: PageStore,
    ) -> None:
        self._registers = registers
        self._ranges = ranges
        self._containers = containers
        self._writes = ResumableWrites(registers, containers)
        self._reaper = reaper
        self._pages = pages
        self._tasks: set[asyncio.Task[None]] = set()

    async def record_intent(
        self, account: str, container: str, handle: ContainerHandle, now_us: int
    ) -> bool:
        """Write the purge record for a fenced container that is about to be deleted.

        Return False, without writing, if the container leaves nothing to purge.
        """
        record = handle.record
        for space in (UPLOADS, PARTS, VERSIONS):
            query = ListQuery(limit=1)
            page = await self._ranges.page(handle.range_id(space), record.stage, query, Summary)
            if page.rows:
                break
        else:
            return False
        attributes = {
            "account": account,
            "container": container,
            "incarnation": record.incarnation.hex(),
            "stage": str(record.stage),
        }
        expires_s = now_us // 1_000_000 + RESUME_AFTER_S
        purge_record = names.object_entry(
            ObjectRecord(now_us, 0, "", "", attributes, (), 0, expires_s), b""
        )
        try:
            await self._registers.mutate(
                _purge_register(record.incarnation), lambda _: purge_record
            )
        except Full:  # A deletion frees space, so it proceeds without the purge record.
            log.info("devices are full; deleting a container without a purge record")
        return True

    def begin(self, handle: ContainerHandle) -> None:
        """Start purging a deleted container in the background."""
        stage = handle.record.stage
        task = asyncio.get_running_loop().create_task(
            self._try_purge(handle.record.incarnation, stage)
        )
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _try_purge(self, incarnation: bytes, stage: int) -> None:
        try:
            await self._purge_container(incarnation, stage)
        except RingstackError as error:
            log.info("purge of a deleted container failed and will be retried: %s", error.message)

    async def resume(self, name: bytes) -> None:
        """Finish the interrupted cleanup of a deleted container, given its purge record's name.

        If the container was not deleted after all, only the purge record is removed. Store errors
        propagate.
        """
        stored = await self._registers.read(Register(DELETED_RANGE, name, 0))
        if not stored.exists:
            return
        attributes = names.decode_object(stored.record).attributes
        incarnation = bytes.fromhex(attributes["incarnation"])
        try:
            current = await self._containers.read(attributes["account"], attributes["container"])
        except NotFound:
            current = None
        if current is not None and current.record.incarnation == incarnation:
            # The container was not deleted after all. Keep the purge record if a later deletion has
            # rewritten it.
            await self._registers.mutate(
                _purge_register(incarnation),
                lambda now: NewRecord(envelope.NIL) if now.ballot == stored.ballot else None,
            )
        else:
            await self._purge_container(incarnation, int(attributes["stage"]))

    async def check_part(self, part: Register, now_us: int) -> bool:
        """Remove an orphaned part, or schedule its next check.

        Return False if there is nothing to do. Store errors propagate.
        """
        stored = await self._registers.read(part, inline=False)
        record = names.decode_object(stored.record) if stored.exists else None
        if record is None or record.part_of is None or stored.expires_s * 1_000_000 > now_us:
            return False
        is_orphan = await self.is_orphan(part, record)
        if is_orphan and record.is_page:
            await self._raise_page_fence(record.part_of)
            is_orphan = await self.is_orphan(part, record)
        if is_orphan:
            await self._remove(part)
            return True
        next_check_s = now_us // 1_000_000 + names.PART_CHECK_S

        def put_off(current: StoredRecord) -> NewRecord | None:
            if not current.exists:
                return None
            # On full devices, overdue pages would otherwise delay the expiry of objects.
            same = unchanged_record(current)
            return same._replace(expires_s=next_check_s, frees_space=record.is_page)

        await self._registers.mutate(part, put_off, needs_inline=True)
        return True

    async def is_orphan(self, part: Register, record: ObjectRecord) -> bool:
        """Return True if `record`, which is stored in `part`, has an owner that does not use it.

        A part belongs to its upload. An overflow record or a page belongs to the object whose
        history references it. Store errors propagate.
        """
        owner = record.part_of
        if owner is None:
            return False

        async def use(handle: ContainerHandle) -> bool:
            register = handle.register(owner.name.encode(), owner.space)
            read = partial(self._registers.read, register, inline=False)
            if part.range_id == handle.range_id(PARTS):
                return (await read()).exists
            if part.range_id != handle.range_id(VERSIONS):
                return False  # The name now belongs to another container.
            return await self._pages.select(owner, read, partial(_references, part.name, record))

        try:
            return not await self._containers.with_handle(owner.account, owner.container, use)
        except NotFound:
            return True

    async def _raise_page_fence(self, owner: ObjectName) -> None:
        """Prevent every mutation in progress from committing a page that it has already written."""

        def decide(current: StoredRecord) -> NewRecord | None:
            if not current.exists:  # The versions in those pages are deleted.
                return None
            record = versions.raise_page_fence(names.decode_object(current.record))
            same = unchanged_record(current)
            return same._replace(record=names.encode_object(record), frees_space=True)

        with contextlib.suppress(NotFound):
            await self._writes.mutate(owner, decide, needs_inline=True)

    async def _purge_container(self, incarnation: bytes, stage: int) -> None:
        for space in (PARTS, VERSIONS, UPLOADS):
            await self._empty_range(names.container_range(incarnation, space), stage)
        await self._remove(_purge_register(incarnation))

    async def _empty_range(self, range_id: bytes, stage: int) -> None:
        async def remove(name: str) -> None:
            await self._remove(Register(range_id, name.encode(), stage))

        query = ListQuery(limit=LISTING_LIMIT_MAX)
        while True:
            page = await self._ranges.page(range_id, stage, query, Summary)
            await map_concurrently([row.name for row in page.rows], remove, concurrency=CONCURRENCY)
            if not page.truncated:
                return

    async def _remove(self, register: Register) -> None:
        outcome = await self._registers.mutate(
            register, lambda current: NewRecord(envelope.NIL) if current.exists else None
        )
        self._reaper.retire_replaced(outcome)


def _references(name: bytes, record: ObjectRecord, pages: PagedHistory, key: StoredRecord) -> bool:
    """Return True if a key's history references the page or overflow record called `name`."""
    if not record.is_page:
        version = pages.find(key, record.version_id)
        return version is not None and version.overflow == name.decode()
    page = reference_to(bytes.fromhex(name.decode()), names.older_entries(record))

    def may_be_above(other: PageRef) -> bool:
        covers = other.oldest_us <= page.oldest_us and page.newest_us <= other.newest_us
        return covers and other.height > page.height

    history = pages.open(key, may_be_above)
    return any(isinstance(entry, PageRef) and entry.id == page.id for entry in history)


def _purge_register(incarnation: bytes) -> Register:
    return Register(DELETED_RANGE, incarnation.hex().encode(), 0)
