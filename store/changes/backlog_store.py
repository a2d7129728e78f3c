"""The registers and pages that hold the backlogs of `store.changes.backlog`."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial

import msgspec
import xxhash

from core.env import Env
from core.limits import LISTING_LIMIT_MAX
from objectd import wire
from store import envelope, names
from store.changes import backlog as backlogs
from store.changes.backlog import PAGE_CHANGES, Address, Backlog, BacklogStatus, Change, Page
from store.concurrent import map_concurrently
from store.record import ListQuery, ObjectRecord
from store.register.ranges import Ranges
from store.register.register_types import NewRecord, Register, StoredRecord
from store.register.registers import Registers

log = logging.getLogger("ringstack.changes")

BACKLOG_RANGE = xxhash.xxh3_128_digest(b"change backlogs")
CONCURRENCY = 8
WARNING_INTERVAL_US = 10_000_000

_decode_backlog = msgspec.msgpack.Decoder(Backlog).decode
_decode_changes = msgspec.msgpack.Decoder(tuple[Change, ...]).decode


class BacklogStore:
    """One process's access to all backlogs. Its methods raise the errors of `Registers.mutate`.

    `dropped` is the number of changes that this process has discarded without delivering them.
    """

    def __init__(self, env: Env, registers: Registers, ranges: Ranges) -> None:
        self._env = env
        self._registers = registers
        self._ranges = ranges
        self._warned_us = 0
        self.dropped = 0

    async def statuses(self) -> list[BacklogStatus]:
        """Return the status of every backlog."""
        statuses: list[BacklogStatus] = []
        marker = ""
        while True:
            query = ListQuery(marker=marker, limit=LISTING_LIMIT_MAX)
            page = await self._ranges.page(BACKLOG_RANGE, 0, query, BacklogStatus)
            statuses += [row.summary for row in page.rows if row.summary is not None]
            if not page.truncated:
                return statuses
            marker = page.rows[-1].name

    async def append(self, address: Address, changes: Sequence[Change]) -> Backlog | None:
        """Add changes durably, and return the backlog unless it has been delivered already."""
        empty = Backlog(address, self._new_id())
        _, backlog = await self._mutate(
            address, lambda old: backlogs.appended(old or empty, changes)
        )
        if backlog is not None and len(backlog.tail) >= 2 * PAGE_CHANGES:
            await self._seal(backlog)
        return backlog

    async def update(
        self, address: Address, change: Callable[[Backlog], Backlog]
    ) -> Backlog | None:
        """Replace an existing backlog with `change(backlog)`, and return it unless it is empty."""
        before, after = await self._mutate(address, lambda old: old and change(old))
        if before is not None:
            await self._delete_pages(address, before.pages, after)
        return after

    async def status(self, address: Address) -> BacklogStatus | None:
        """Return the status of one backlog, or None if it is empty."""
        stored = await self._registers.read(Register(BACKLOG_RANGE, address.name, 0))
        backlog = _backlog_of(stored.record)
        return backlog.status if backlog else None

    async def request_scan(self, address: Address) -> None:
        """Have replication examine every key of a container. Other consumers have no scans."""
        if address.consumer in {backlogs.REPLICATION, backlogs.SCAN}:
            now_us = self._env.wall_us()
            request = Change("", 0, now_us - now_us % backlogs.SCAN_REQUEST_US, b"")
            await self.append(msgspec.structs.replace(address, consumer=backlogs.SCAN), [request])

    async def enforce_limits(self, statuses: Sequence[BacklogStatus]) -> None:
        """Drop the oldest changes of each account that is over its limits."""
        for status, count in backlogs.over_limits(statuses):
            end = status.position + count
            drop = partial(backlogs.acknowledged, backlog_id=status.id, position=end)
            await self.request_scan(status.address)
            await self.update(status.address, drop)
            self.count_dropped(status.address, count, "the project has too many waiting events")

    async def oldest(self, backlog: Backlog) -> Sequence[Change]:
        """Return the changes from the backlog's position on, or none if their page is gone."""
        if not backlog.pages:
            return backlog.tail
        page = backlog.pages[0]
        stored = await self._registers.read(_page_register(backlog.address, page))
        return _decode_changes(stored.inline)[-page.count :] if stored.exists else ()

    def count_dropped(self, address: Address, count: int, reason: str) -> None:
        """Count changes that will never be delivered, and log a warning every few seconds."""
        if address.consumer in {backlogs.REPLICATION, backlogs.SCAN}:
            return  # A scan finds these changes again.
        self.dropped += count
        if abs(self._env.wall_us() - self._warned_us) >= WARNING_INTERVAL_US:
            self._warned_us = self._env.wall_us()
            bucket = f"{address.account}/{address.container}"
            log.warning("dropping events of %r for %s: %s", bucket, address.destination, reason)

    async def _mutate(
        self,
        address: Address,
        change: Callable[[Backlog | None], Backlog | None],
    ) -> tuple[Backlog | None, Backlog | None]:
        """Return the backlog before and after an atomic change.

        The change may use the reserve of a nearly full device, because deletions have changes too.
        """

        def decide(current: StoredRecord) -> NewRecord | None:
            old = _backlog_of(current.record)
            new = change(old)
            if new is None or new is old:
                return None
            if not (new.pages or new.tail):
                return NewRecord(envelope.NIL)
            summary = names.encode(new.status)
            return NewRecord(names.encode(new), summary, flags=wire.LIVE, frees_space=True)

        outcome = await self._registers.mutate(Register(BACKLOG_RANGE, address.name, 0), decide)
        before = _backlog_of(outcome.before.record)
        return before, before if outcome.new is None else _backlog_of(outcome.new.record)

    async def _seal(self, source: Backlog) -> None:
        """Move the start of a long tail into pages, so that an append rewrites little."""
        starts = range(0, len(source.tail) - PAGE_CHANGES + 1, PAGE_CHANGES)
        pages = await map_concurrently(
            [source.tail[start : start + PAGE_CHANGES] for start in starts],
            lambda changes: self._write_page(source.address, changes),
            concurrency=CONCURRENCY,
        )
        if len(source.pages) + len(pages) > backlogs.PAGES_MAX:
            await self.request_scan(source.address)
        before, after = await self._mutate(
            source.address, lambda old: old and backlogs.sealed(old, source, pages)
        )
        if before is not None and after is not None and after.position > before.position:
            self.count_dropped(
                source.address, after.position - before.position, "the backlog is full"
            )
        await self._delete_pages(source.address, [*(before.pages if before else ()), *pages], after)

    async def _write_page(self, address: Address, changes: Sequence[Change]) -> Page:
        """Store a page that expires, so that the expirer removes it after a crash."""
        page, now_us = Page(self._new_id(), len(changes), changes[0].time_us), self._env.wall_us()
        expires_s = (now_us + backlogs.RETENTION_US) // 1_000_000
        record = ObjectRecord(now_us, 0, "", "", {}, (), 0, expires_s)
        entry = names.object_entry(record, names.encode(changes))._replace(frees_space=True)
        await self._registers.mutate(_page_register(address, page), lambda _: entry)
        return page

    async def _delete_pages(
        self, address: Address, pages: Sequence[Page], backlog: Backlog | None
    ) -> None:
        """Delete those of `pages` to which the current `backlog` does not refer."""
        in_use = {page.id for page in backlog.pages} if backlog else set()
        for page in pages:
            if page.id not in in_use:
                await self._registers.mutate(
                    _page_register(address, page), lambda _: NewRecord(envelope.NIL)
                )

    def _new_id(self) -> int:
        return int.from_bytes(self._env.random_bytes(8), "big")


def _backlog_of(record: bytes) -> Backlog | None:
    return None if record == envelope.NIL else _decode_backlog(record)


def _page_register(address: Address, page: Page) -> Register:
    return Register(xxhash.xxh3_128_digest(address.name), b"%016x" % page.id, 0)
