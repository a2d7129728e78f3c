"""Listings and statistics of index ranges, confirmed by a majority.

A page normally costs one scan that returns rows and one that returns only a digest. Equal digests
mean that a majority holds exactly these rows.

If replicas differ, their rows (including tombstones) are merged by highest ballot. A register read
settles every row that is not on a majority. A name acknowledged before the listing began is
therefore shown, and a name deleted before it is not.
"""

from __future__ import annotations

import asyncio
import contextlib
import statistics
from collections.abc import AsyncGenerator, Mapping, Sequence
from typing import Any, Generic, NamedTuple, Protocol, TypeVar, cast

import msgspec

from core.ballot import clock_of, stage_of
from core.errors import Moved, Stale, Unavailable
from core.rpc.frame import Frame
from objectd import wire
from store.cluster import Cluster, Target
from store.majority import Majority
from store.record import ListQuery
from store.register import propose
from store.register.register_types import Register
from store.register.registers import Registers
from store.round import HEDGE_S, Replies, Round, call_each, preferred_replicas

LIST_TIMEOUT_S = 10.0
STATS_TIMEOUT_S = 1.0
MERGE_WAIT_S = 0.2
MOVED_TRIES = 5
STATS_BATCH = 1000  # Ranges per call, so that a device responds well within the timeout.
QUIET_US = 5_000_000  # Time without a write after which a range counts as quiet.
MERGE_ROWS = 1000  # Rows fetched at a time while replicas differ.
RESOLVE_CONCURRENCY = 16
CACHED_ROWS_MIN = 50  # Shorter pages are not worth caching.
CACHED_ROWS_MAX = 30_000  # Total rows of all cached pages.


S = TypeVar("S")


class Totals(NamedTuple):
    """The number of live registers in a range and their total size in bytes."""

    live_count: int
    size_bytes: int


class SizeFields(msgspec.Struct, array_like=True, frozen=True):
    """Decoder for the size fields of a listing summary of any type.

    Summaries are encoded as arrays, so fields are matched by position. The positions are those of
    `VersionSummary`, and fields such as `third` are only placeholders.
    """

    modified_us: int
    size: int
    third: Any = None
    fourth: Any = None
    fifth: Any = None
    marker: Any = None
    seventh: Any = None
    older_size: int = 0


class ListedRow(NamedTuple, Generic[S]):
    """A name with its summary, or a common prefix with the summary None."""

    name: str
    summary: S | None


class ListedPage(NamedTuple, Generic[S]):
    """The rows of a page, and whether more follow.

    Listings share instances, so callers must not modify them. `memo` caches the rendered forms of
    an agreed page.
    """

    rows: Sequence[ListedRow[S] | wire.Row[S]]
    truncated: bool
    digest: bytes = b""
    memo: dict[Any, Any] | None = None


class Ranges:
    """One process's client for listings and statistics."""

    def __init__(self, cluster: Cluster, registers: Registers) -> None:
        self._cluster = cluster
        self._registers = registers
        self._rotation = 0
        self._pages: dict[bytes, ListedPage[Any]] = {}

    # -- Listing ----------------------------------------------------------------------------------

    async def page(
        self,
        range_id: bytes,
        stage: int,
        query: ListQuery,
        summary: type[S],
        *,
        hidden: bool = False,
        fences: bool = False,
    ) -> ListedPage[S]:
        """Return one page of rows with summaries of the given type.

        `hidden` also includes deleted objects that still have versions. With `fences`, the page
        includes every write of an earlier stage that will ever be acknowledged.

        Raises:
            Stale: The range was fenced.
            Unavailable: No majority responds.
        """
        if query.limit <= 0:
            return ListedPage([], truncated=False)
        call = wire.ListCall(
            range_id,
            stage,
            0,
            query.prefix.encode(),
            query.delimiter.encode(),
            query.marker.encode(),
            query.end_marker.encode(),
            query.limit,
            query.reverse,
            hidden=hidden,
            fences=fences,
        )
        for _ in range(MOVED_TRIES):
            try:
                return await self._page(self._with_config(call), summary)
            except Moved as moved:
                await self._cluster.wait_for_epoch(moved.epoch)
        raise Unavailable("Moving", "the range moved repeatedly during the request; try again")

    def _with_config(self, call: wire.ListCall) -> wire.ListCall:
        """Return the call with `config` set to the epoch in which the range got its replicas."""
        config = self._cluster.index_replicas(call.range_id).config
        return msgspec.structs.replace(call, config=config)

    async def _page(self, call: wire.ListCall, summary: type[S]) -> ListedPage[S]:
        key = wire.encode(call)
        cached = self._pages.get(key)
        agreed = await self._agreed_page(call, summary, b"" if cached is None else cached.digest)
        if agreed is None:
            return await _Merge(self, call, summary).run()
        if cached is not None and agreed.digest == cached.digest:
            return cast("ListedPage[S]", cached)
        listed = ListedPage(agreed.rows, agreed.truncated, agreed.digest, {})
        self._cache_page(key, listed)
        return listed

    def _cache_page(self, key: bytes, listed: ListedPage[Any]) -> None:
        """Cache a page, so that the next listing only has to confirm its digest."""
        self._pages.pop(key, None)
        if len(listed.rows) < CACHED_ROWS_MIN:
            return
        self._pages[key] = listed
        while sum(len(page.rows) for page in self._pages.values()) > CACHED_ROWS_MAX:
            del self._pages[next(iter(self._pages))]

    async def _agreed_page(
        self, call: wire.ListCall, summary: type[S], known_digest: bytes
    ) -> wire.Page[S] | None:
        """Return the page if a majority of replicas holds identical rows, otherwise None.

        If the page's digest equals `known_digest`, the rows are omitted, because the caller has
        them cached.

        One of the replicas contacted first returns the rows, and the others return only a digest.
        Replicas contacted later return rows too, in case the replica chosen for the rows is down.
        """
        targets, majority, _ = self._cluster.index_replicas(call.range_id)
        self._rotation += 1
        first = preferred_replicas(targets, majority, self._rotation)
        full = wire.encode(msgspec.structs.replace(call, cached_digest=known_digest))
        digest = wire.encode(msgspec.structs.replace(call, digest_only=True))
        confirming = frozenset(first[1:])
        heads = [digest if p in confirming else full for p in range(len(targets))]

        def enough(replies: Replies) -> bool:
            return majority.granted(replies) and any(
                frame.status == wire.OK and position not in confirming
                for position, frame in replies.items()
            )

        replies = await Round(targets, wire.LIST, heads.__getitem__, enough=enough).run(
            first=first, hedge_s=HEDGE_S * 4, timeout_s=LIST_TIMEOUT_S
        )
        raise_if_stale(replies)
        pages = decoded_pages(replies, summary)
        for position, page in pages.items():
            agreeing = [p for p, other in pages.items() if other.digest == page.digest]
            if position not in confirming and majority.is_met_by(agreeing):
                # A damaged row makes digests differ, but a sole replica agrees with itself.
                unconfirmed = page.rows if len(agreeing) == 1 else ()
                if any(row.flags & wire.DAMAGED and not row.witness for row in unconfirmed):
                    return None
                return page
        return None

    async def pages_to_merge(
        self, call: wire.ListCall, summary: type[S]
    ) -> tuple[Mapping[int, wire.Page[S]], Majority]:
        """Fetch the same page from a majority, and from any other replica that responds soon.

        Also return the majority rule. The third response is worth a short wait, because a row held
        by two of three replicas needs no register read.
        """
        targets, majority, _ = self._cluster.index_replicas(call.range_id)
        head = wire.encode(call)
        list_round = Round(
            targets, wire.LIST, lambda _: head, enough=_never, usable=majority.granted
        )
        replies = await list_round.run(timeout_s=LIST_TIMEOUT_S, refused_wait_s=MERGE_WAIT_S)
        raise_if_stale(replies)
        if majority.granted(replies):
            return decoded_pages(replies, summary), majority
        raise Unavailable("NoMajority", "no majority of the index replicas is responding")

    async def resolve(
        self, call: wire.ListCall, row: wire.Row[S], summary: type[S]
    ) -> ListedRow[S] | None:
        """Read a name on which the replicas' listings differ, and return its current row.

        Return None if the name must not be listed. If a replica's copy is damaged, the record is
        first rewritten to all replicas.
        """
        register = Register(call.range_id, row.name.encode(), call.stage)
        if _is_damaged(row) or call.fences:  # Unlike a read, a prepare fences its replicas.
            await self._registers.renew(register)
        stored = await self._registers.read(register, inline=False)
        if not stored.flags & call.visible_flags:
            return None
        return ListedRow(row.name, msgspec.msgpack.decode(stored.summary, type=summary))

    # -- Statistics -------------------------------------------------------------------------------

    async def stats(self, ranges: Sequence[tuple[bytes, int]]) -> list[Totals]:
        """Return the statistics of (range ID, stage) pairs, in order.

        Replicas that agree on a range's digest agree on its statistics. If no majority agrees, a
        small or quiet range is counted row by row, as a listing would show it. A large range that
        is being written gets the median of its replicas' statistics instead. A replica's statistics
        lack only the writes that are in progress, or that it has missed and that await repair.

        Raises:
            Stale: A split has retired one of the ranges.
            Unavailable: No majority of a range's replicas responds.
        """
        totals: list[Totals] = []
        for start in range(0, len(ranges), STATS_BATCH):
            batch = ranges[start : start + STATS_BATCH]
            rows = await self._fetch_stats([range_id for range_id, _ in batch])
            for range_id, stage in batch:
                agreed = self._agreed_totals(range_id, rows[range_id])
                if agreed is None:
                    agreed = await self._disputed_totals(range_id, stage, rows[range_id])
                totals.append(agreed)
        return totals

    async def empty_ranges(
        self, range_ids: Sequence[bytes], stage: int, *, hidden: bool = False
    ) -> set[bytes]:
        """Return those of the ranges in which a listing at `stage` would find no row.

        This takes one call per device. A range counts as empty only if a majority agrees on its
        digest and is not fenced at a later stage, as for a page. `hidden` is that of `page`.
        """
        empty = set()
        for range_id, rows in (await self._fetch_stats(range_ids)).items():
            if not any(_has_rows(row, hidden=hidden) for row in rows.values()):
                current = _unfenced(rows, stage)
                if self._agreed_totals(range_id, current) is not None:
                    empty.add(range_id)
        return empty

    async def _disputed_totals(
        self, range_id: bytes, stage: int, rows: Mapping[int, wire.RangeStats]
    ) -> Totals:
        """Return the statistics of a range for which `rows` holds no agreeing majority."""
        if not self._has_majority(range_id, rows):
            # Unlike a call for statistics, a listing waits for slow devices and for a new ring.
            with contextlib.suppress(Stale):
                await self.page(range_id, stage, ListQuery(limit=1), SizeFields)
            rows = (await self._fetch_stats([range_id]))[range_id]
            agreed = self._agreed_totals(range_id, rows)
            if agreed is not None:
                return agreed
        replicas = list(rows.values())
        now_us = self._cluster.env.wall_us()
        if self._has_majority(range_id, rows) and _is_large_and_busy(replicas, now_us):
            return Totals(
                statistics.median_high(replica.count for replica in replicas),
                statistics.median_high(replica.size_bytes for replica in replicas),
            )
        return await self._count(range_id, stage)

    async def _fetch_stats(
        self, range_ids: Sequence[bytes]
    ) -> dict[bytes, dict[int, wire.RangeStats]]:
        """Fetch each replica's statistics, keyed by range and device."""
        by_device: dict[int, tuple[Target, wire.StatsCall]] = {}
        for range_id in range_ids:
            targets, _, config = self._cluster.index_replicas(range_id)
            for target in targets:
                _, call = by_device.setdefault(target.device, (target, wire.StatsCall([], [])))
                call.range_ids.append(range_id)
                call.configs.append(config)
        stats_by_range: dict[bytes, dict[int, wire.RangeStats]] = {
            range_id: {} for range_id in range_ids
        }

        async def fetch(target: Target, call: wire.StatsCall) -> None:
            frame = await target.link.request(wire.STATS, target.device, wire.encode(call))
            if frame.status == wire.OK:
                rows = wire.decode_stats(frame.body)
                for range_id, row in zip(call.range_ids, rows, strict=True):
                    stats_by_range[range_id][target.device] = row

        def enough() -> bool:
            return all(
                self._has_majority(range_id, rows) for range_id, rows in stats_by_range.items()
            )

        requests = [(target, fetch(target, call)) for target, call in by_device.values()]
        await call_each(requests, enough, STATS_TIMEOUT_S)
        return stats_by_range

    def _has_majority(self, range_id: bytes, rows: Mapping[int, wire.RangeStats]) -> bool:
        """Return True if a majority of the range's replicas has responded."""
        targets, majority, _ = self._cluster.index_replicas(range_id)
        return majority.is_met_by([p for p, target in enumerate(targets) if target.device in rows])

    def _agreed_totals(self, range_id: bytes, rows: Mapping[int, wire.RangeStats]) -> Totals | None:
        if any(row.stage == wire.RETIRED_STAGE for row in rows.values()):
            raise Stale(wire.RETIRED_STAGE)
        targets, majority, _ = self._cluster.index_replicas(range_id)
        digests = {
            position: rows[target.device].digest
            for position, target in enumerate(targets)
            if target.device in rows
        }
        for row in rows.values():
            if majority.is_met_by([p for p, digest in digests.items() if digest == row.digest]):
                return Totals(row.count, row.size_bytes)
        return None

    async def _count(self, range_id: bytes, stage: int) -> Totals:
        """Count a range on which replicas differ."""
        for _ in range(MOVED_TRIES):
            call = wire.ListCall(
                range_id, stage, 0, b"", b"", b"", b"", MERGE_ROWS, reverse=False, hidden=True
            )
            count = size = 0
            try:
                async for rows in _Merge(self, self._with_config(call), SizeFields).chunks():
                    sizes = [row.summary for row in rows if row.summary is not None]
                    count += sum(summary.marker is not True for summary in sizes)
                    size += sum(summary.size + summary.older_size for summary in sizes)
                return Totals(count, size)
            except Moved as moved:
                await self._cluster.wait_for_epoch(moved.epoch)
            # The process that began deleting the container may have crashed.
            except Stale as stale:
                if stale.stage == wire.RETIRED_STAGE:
                    raise
                stage = stale.stage
        raise Unavailable("Moving", "the range moved repeatedly during the request; try again")


class MergeSource(Protocol[S]):
    """The replica operations that a merge needs."""

    async def pages_to_merge(
        self, call: wire.ListCall, summary: type[S]
    ) -> tuple[Mapping[int, wire.Page[S]], Majority]:
        """Fetch the same page from at least a majority, with the majority rule."""
        ...

    async def resolve(
        self, call: wire.ListCall, row: wire.Row[S], summary: type[S]
    ) -> ListedRow[S] | None:
        """Return the confirmed state of a row, or None if it does not exist."""
        ...


class _Merge(Generic[S]):
    """Builder of a listing page from replicas whose rows differ.

    It takes each name's row with the highest ballot, and reads the register if no majority holds
    that row. It then applies the delimiter and limit locally.
    """

    def __init__(
        self,
        ranges: MergeSource[S],
        call: wire.ListCall,
        summary: type[S],
        *,
        batch_rows: int = MERGE_ROWS,
    ) -> None:
        self._ranges = ranges
        self._call = call
        self._summary = summary
        self._batch_rows = batch_rows
        self._rows: list[ListedRow[S]] = []
        self._skip_to: bytes | None = None
        self._damaged_rows: dict[str, wire.Row[S]] = {}

    async def run(self) -> ListedPage[S]:
        """Return the merged page."""
        async with contextlib.aclosing(self.chunks()) as chunks:
            async for rows in chunks:
                self._skip_to = self._add_rows(rows)
                if len(self._rows) > self._call.limit:
                    return ListedPage(self._rows[: self._call.limit], truncated=True)
        return ListedPage(self._rows, truncated=False)

    async def chunks(self) -> AsyncGenerator[list[ListedRow[S]], None]:
        """Yield the merged rows in batches, without tombstones.

        If `_skip_to` is set between batches, the listing continues after that marker.
        """
        marker = self._call.marker
        while True:
            chunk = msgspec.structs.replace(
                self._call, delimiter=b"", marker=marker, limit=self._batch_rows, dead=True
            )
            pages, majority = await self._ranges.pages_to_merge(chunk, self._summary)
            merged, ended = self._merge(pages)
            rows = await self._resolve_all(merged, pages, majority)
            yield rows
            skip_to = self._take_skip_marker()
            if skip_to is None and ended:
                return
            marker = skip_to or merged[-1].name.encode()
            if not rows:  # Skip the deleted names that follow, as an agreed page does.
                peek = msgspec.structs.replace(chunk, marker=marker, limit=1, dead=False)
                pages, _ = await self._ranges.pages_to_merge(peek, self._summary)
                firsts = [page.rows[0].name.encode() for page in pages.values() if page.rows]
                if not firsts:
                    return
                marker = max(firsts) + b"\0" if chunk.reverse else _just_below(min(firsts))

    def _take_skip_marker(self) -> bytes | None:
        skip_to, self._skip_to = self._skip_to, None
        return skip_to

    def _merge(self, pages: Mapping[int, wire.Page[S]]) -> tuple[list[wire.Row[S]], bool]:
        """Merge rows by highest ballot, up to the earliest end of a truncated page."""
        reverse = self._call.reverse
        best: dict[str, wire.Row[S]] = {}
        self._damaged_rows = {
            row.name: row for page in pages.values() for row in page.rows if _is_damaged(row)
        }
        ends = [page.rows[-1].name.encode() for page in pages.values() if page.truncated]
        for page in pages.values():
            for row in page.rows:
                current = best.get(row.name)
                # For equal ballots, prefer a row with a summary. A damaged record has none.
                if current is None or (row.ballot, row.summary is not None) > (
                    current.ballot,
                    current.summary is not None,
                ):
                    best[row.name] = row
        rows = sorted(best.values(), key=lambda row: row.name.encode(), reverse=reverse)
        if not ends:
            return rows, True
        end = max(ends) if reverse else min(ends)
        if reverse:
            return [row for row in rows if row.name.encode() >= end], False
        return [row for row in rows if row.name.encode() <= end], False

    async def _resolve_all(
        self, rows: list[wire.Row[S]], pages: Mapping[int, wire.Page[S]], majority: Majority
    ) -> list[ListedRow[S]]:
        """Return the live rows, using a register read for any that lack a majority."""
        holders: dict[tuple[str, bytes], list[int]] = {}
        for position, page in pages.items():
            for row in page.rows:
                holders.setdefault((row.name, row.ballot), []).append(position)
        semaphore = asyncio.Semaphore(RESOLVE_CONCURRENCY)

        async def state(row: wire.Row[S]) -> ListedRow[S] | None:
            lost = self._damaged_rows.get(row.name)
            if lost is None and majority.is_met_by(holders[row.name, row.ballot]):
                return (
                    ListedRow(row.name, row.summary)
                    if row.flags & self._call.visible_flags
                    else None
                )
            async with semaphore:
                return await self._ranges.resolve(self._call, lost or row, self._summary)

        states = await asyncio.gather(*(state(row) for row in rows))
        return [row for row in states if row is not None]

    def _add_rows(self, rows: list[ListedRow[S]]) -> bytes | None:
        """Add rows, collapsing common prefixes, and return a marker to skip to, if any."""
        call = self._call
        delimiter, prefix = call.delimiter.decode(), call.prefix.decode()
        for row in rows:
            cut = row.name.find(delimiter, len(prefix)) if delimiter else -1
            if cut < 0:
                self._rows.append(row)
            else:
                common = row.name[: cut + len(delimiter)]
                already_listed = not call.reverse and common == call.marker.decode()
                if not already_listed and common != self._last_common_prefix():
                    self._rows.append(ListedRow(common, None))
                if row is not rows[-1]:
                    return self._marker_after(common)
            if len(self._rows) > call.limit:
                return None
        return None

    def _last_common_prefix(self) -> str | None:
        """Return the name of the last row if it is a common prefix, otherwise None."""
        last = self._rows[-1] if self._rows else None
        return last.name if last is not None and last.summary is None else None

    def _marker_after(self, common: str) -> bytes:
        """Return a marker beyond all names that start with `common`, in listing order."""
        if self._call.reverse:
            return common.encode()
        return common.encode() + "\U0010ffff".encode() * 256


def _just_below(name: bytes) -> bytes:
    """Return a marker below `name` that no other UTF-8 name exceeds without exceeding `name`."""
    return name[:-1] + bytes((name[-1] - 1, 0xFF)) if name[-1] else name[:-1]


def _has_rows(replica: wire.RangeStats, *, hidden: bool) -> bool:
    return bool(replica.stored_count if hidden else replica.count)


def _unfenced(rows: Mapping[int, wire.RangeStats], stage: int) -> dict[int, wire.RangeStats]:
    """Return the statistics of the replicas that accept calls at `stage`, by device."""
    return {device: row for device, row in rows.items() if row.stage <= stage}


def _is_large_and_busy(replicas: Sequence[wire.RangeStats], now_us: int) -> bool:
    """Return True if a range takes several pages to count and was written recently.

    A ballot that is dated in the future counts as recent, because its age is unknown.
    """
    is_large = any(replica.stored_count > MERGE_ROWS for replica in replicas)
    return is_large and any(clock_of(replica.top) > now_us - QUIET_US for replica in replicas)


def _is_damaged(row: wire.Row[S]) -> bool:
    """Return True if the replica has the name but has lost its record."""
    return bool(row.flags & (wire.LIVE | wire.HIDDEN)) and row.summary is None


def decoded_pages(replies: Mapping[int, Frame], summary: type[S]) -> dict[int, wire.Page[S]]:
    """Decode the pages in the successful responses, keyed by replica position."""
    decode = wire.page_decoder(cast("type", summary)).decode
    return {
        position: decode(frame.body)
        for position, frame in replies.items()
        if frame.status == wire.OK
    }


def _never(replies: Replies) -> bool:
    """Return False, so that the round waits for every replica."""
    del replies
    return False


def raise_if_stale(replies: Mapping[int, Frame]) -> None:
    """Raise Moved if a replica has a newer ring, or Stale if it has a later stage."""
    propose.raise_if_moved(replies)
    stages = [
        stage_of(wire.decode_rejection(frame.head).ballot)
        for frame in replies.values()
        if frame.status == wire.STALE
    ]
    if stages:
        raise Stale(max(stages))
