"""Tests that single-replica and merged listing pages match a sorted name list."""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence
from typing import Any
from unittest import mock

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from core.ballot import pack_ballot
from objectd import wire
from objectd.index import listing, rows
from objectd.index.hidden_counts import HiddenCounts
from objectd.index.listing import Pager, list_page
from objectd.index.listing_gaps import ListingGaps
from objectd.index.memory import MemoryIndex
from objectd.index.rows import RegisterRow
from objectd.log.record import LogPosition
from store.majority import Majority, simple_majority
from store.record import ListQuery
from store.register.ranges import ListedRow, _Merge
from tests.model.memory_store import select_rows
from tests.support.virtual_time import World, run

RANGE = b"r" * 16
OTHER = b"s" * 16
decode = wire.page_decoder(str).decode

STEMS = ("", "a", "a/", "b", "é", "/", "x" * 438, "x" * 440, "x" * 441, "long/" * 90)


@st.composite
def names(draw: st.DrawFn) -> str:
    """Generate short names that collide and long names that share an index key prefix."""
    stem = draw(st.integers(0, len(STEMS) - 1))
    return STEMS[stem] + draw(st.text("ab/é\U0010ffff", min_size=not STEMS[stem], max_size=5))


@st.composite
def queries(draw: st.DrawFn) -> ListQuery:
    low, high = sorted((draw(st.one_of(st.just(""), names())) for _ in range(2)), key=str.encode)
    reverse = draw(st.booleans())
    return ListQuery(
        draw(st.sampled_from(("", "", "a", "a/", "x" * 430, "x" * 441, "long/long/", "é"))),
        draw(st.sampled_from(("", "/", "a", "//", "é", "\U0010ffff"))),
        high if reverse else low,
        (low if reverse else high) if draw(st.booleans()) else "",
        draw(st.sampled_from((1, 2, 5, 1000))),
        reverse=reverse,
    )


def call_of(query: ListQuery, **options: bool) -> wire.ListCall:
    return wire.ListCall(
        RANGE,
        0,
        0,
        query.prefix.encode(),
        query.delimiter.encode(),
        query.marker.encode(),
        query.end_marker.encode(),
        query.limit,
        query.reverse,
        **options,
    )


def put(index: MemoryIndex, name: str, version: int, *, live: bool, damaged: bool = False) -> None:
    """Insert a register row into the index as a device would."""
    raw = name.encode()
    flags = (wire.LIVE if live else 0) | (rows.DAMAGED if damaged else 0)
    summary = msgspec.msgpack.encode(f"{name} {version}") if live and not damaged else b""
    row = RegisterRow(
        pack_ballot(0, version, 1),
        flags,
        1,
        0,
        bytes(16),
        LogPosition(1, 0, 1),
        len(summary),
        0,
        0,
        raw if len(raw) > rows.NAME_TRUNCATE_BYTES else b"",
        summary,
        b"",
    )
    index.put(rows.register_key(RANGE, raw), rows.pack_register(row))


def insert_unrelated_rows(index: MemoryIndex) -> None:
    """Insert rows of other ranges and tables on both sides of the test range."""
    for owner in (b"q" * 16, OTHER):
        index.put(rows.register_key(owner, b"a"), b"not ours")
    index.put(b"E" + RANGE, b"")
    index.put(b"S" + RANGE, b"")


@settings(max_examples=300)
@given(st.dictionaries(names(), st.booleans(), max_size=25), queries())
def test_a_page_is_a_slice_of_the_sorted_names(held: dict[str, bool], query: ListQuery) -> None:
    """A page lists live names and their common prefixes.

    Tombstones are not listed and produce no prefix.
    """
    index = MemoryIndex()
    insert_unrelated_rows(index)
    for name, live in held.items():
        put(index, name, 1, live=live)
    page = decode(list_page(index, call_of(query)))
    expected, truncated = select_rows([name for name, live in held.items() if live], query)
    assert [(row.name, bool(row.witness)) for row in page.rows] == expected
    assert page.truncated == truncated
    for row in page.rows:
        if row.witness:
            assert row.summary is None
            assert row.witness.startswith(row.name)
            assert held[row.witness]
        else:
            assert row.summary == f"{row.name} 1"
    digest_page = decode(list_page(index, call_of(query, digest_only=True)))
    assert (digest_page.rows, digest_page.truncated, digest_page.digest) == (
        [],
        truncated,
        page.digest,
    )


@settings(max_examples=100)
@given(st.dictionaries(names(), st.booleans(), max_size=25), queries())
def test_listing_for_a_merge_includes_tombstones(held: dict[str, bool], query: ListQuery) -> None:
    """With `dead` set, the page lists every stored name, and tombstones have no summary."""
    index = MemoryIndex()
    for name, live in held.items():
        put(index, name, 1, live=live)
    query = query._replace(delimiter="")
    page = decode(list_page(index, call_of(query, dead=True)))
    expected, truncated = select_rows(list(held), query)
    assert [(row.name, False) for row in page.rows] == expected
    assert page.truncated == truncated
    assert all((row.summary is not None) == held[row.name] for row in page.rows)
    assert all(bool(row.flags & wire.LIVE) == held[row.name] for row in page.rows)


@settings(max_examples=100)
@given(st.lists(names(), unique=True, max_size=25), queries(), st.integers(0, 2000))
def test_page_is_truncated_at_the_byte_limit(
    held: list[str], query: ListQuery, bytes_max: int
) -> None:
    """Resuming from the last row skips no name, and a page is never empty while names remain."""
    index = MemoryIndex()
    for name in held:
        put(index, name, 1, live=True)
    expected, truncated = select_rows(held, query)
    listed_names: list[str] = []
    page = None
    while page is None or (page.truncated and len(listed_names) < len(expected)):
        marker = listed_names[-1] if listed_names else query.marker
        limit = query.limit - len(listed_names)
        rest = query._replace(marker=marker, limit=limit)
        page = decode(list_page(index, call_of(rest), bytes_max=bytes_max))
        assert page.rows or not expected
        listed_names += [row.name for row in page.rows]
    assert listed_names == [name for name, _ in expected]
    assert page.truncated == truncated


@settings(max_examples=150)
@given(st.dictionaries(names(), st.booleans(), max_size=25), queries(), st.integers(1, 4))
def test_incrementally_built_page_equals_the_single_pass_page(
    held: dict[str, bool], query: ListQuery, skips_max: int
) -> None:
    """The pager may pause at any tombstone, including the empty name of an account's register."""
    index = MemoryIndex()
    put(index, "", 1, live=False)
    for name, live in held.items():
        put(index, name, 1, live=live)
    pager = Pager(call_of(query))
    steps = 0
    while (page := pager.step(index, skips_max)) is None:
        steps += 1
        assert steps <= len(held) + 1
    assert page == list_page(index, call_of(query))


def test_damaged_row_changes_the_page_digest() -> None:
    """A damaged row has no summary, so its page must not count as confirmed."""
    good, bad = MemoryIndex(), MemoryIndex()
    for index, damaged in ((good, False), (bad, True)):
        put(index, "a", 1, live=True, damaged=damaged)
    call = call_of(ListQuery())
    pages = [decode(list_page(index, call)) for index in (good, bad)]
    assert pages[0].digest != pages[1].digest
    assert pages[1].rows[0].summary is None
    assert pages[1].rows[0].flags == wire.LIVE | wire.DAMAGED


def test_two_replicas_with_the_same_damaged_row_have_different_digests() -> None:
    """Otherwise the two replicas would form a majority that reports the object as missing."""
    index = MemoryIndex()
    put(index, "a", 1, live=True, damaged=True)
    pages = [decode(list_page(index, call_of(ListQuery()), device=number)) for number in (1, 2)]
    assert pages[0].digest != pages[1].digest


class FakeReplicas:
    """Three fake replicas, of which one may be unresponsive.

    `settle` returns the newest version among the replicas that respond.
    """

    def __init__(self, contents: Sequence[dict[str, tuple[int, bool]]], silent: int | None) -> None:
        self._held = contents
        self._silent = silent
        self._indexes = []
        for versions in contents:
            index = MemoryIndex()
            insert_unrelated_rows(index)
            for name, (version, live) in versions.items():
                put(index, name, version, live=live)
            self._indexes.append(index)
        self.settled: list[str] = []
        self.rounds = 0

    @property
    def _up(self) -> list[int]:
        return [number for number in range(3) if number != self._silent]

    def newest(self, name: str) -> tuple[int, bool]:
        return max(self._held[n][name] for n in self._up if name in self._held[n])

    @property
    def truth(self) -> dict[str, int]:
        """The live names and their newest versions on the replicas that respond."""
        all_names = {name for number in self._up for name in self._held[number]}
        newest = {name: self.newest(name) for name in all_names}
        return {name: version for name, (version, live) in newest.items() if live}

    async def pages_to_merge(
        self, call: wire.ListCall, summary: type[Any]
    ) -> tuple[Mapping[int, wire.Page[Any]], Majority]:
        self.rounds += 1
        return {n: decode(list_page(self._indexes[n], call)) for n in self._up}, simple_majority(3)

    async def resolve(
        self, call: wire.ListCall, row: wire.Row[Any], summary: type[Any]
    ) -> ListedRow[Any] | None:
        self.settled.append(row.name)
        version, live = self.newest(row.name)
        return ListedRow(row.name, f"{row.name} {version}") if live else None


@st.composite
def replicas(draw: st.DrawFn) -> FakeReplicas:
    """Generate replicas where each version of a name reached a random subset.

    Each replica keeps the newest version that it received.
    """
    contents: list[dict[str, tuple[int, bool]]] = [{}, {}, {}]
    for name in draw(st.lists(names(), unique=True, max_size=20)):
        for version in range(1, draw(st.integers(1, 3)) + 1):
            live = draw(st.booleans())
            for number in draw(st.sets(st.integers(0, 2), min_size=1)):
                contents[number][name] = (version, live)
    return FakeReplicas(contents, draw(st.sampled_from((None, None, 0, 1, 2))))


@settings(max_examples=300)
@given(replicas(), queries(), st.sampled_from((1, 2, 3, 7, 1000)))
def test_merged_page_contains_the_newest_rows(
    world: FakeReplicas, query: ListQuery, batch_rows: int
) -> None:
    """The result is the same for any missed writes, failed replica or chunk size."""

    async def work(_: World) -> Any:
        return await _Merge(world, call_of(query), str, batch_rows=batch_rows).run()

    listed = run(work)
    live_versions = world.truth
    expected, truncated = select_rows(list(live_versions), query)
    assert [(row.name, row.summary is None) for row in listed.rows] == expected
    assert listed.truncated == truncated
    for row in listed.rows:
        if row.summary is not None:
            assert row.summary == f"{row.name} {live_versions[row.name]}"


def test_rows_on_a_majority_need_no_quorum_read() -> None:
    """A row that is identical on two of three replicas is already decided."""
    same = {"a": (1, True), "b": (2, True)}
    fake_replicas = FakeReplicas([same, same, {**same, "c": (1, True)}], None)

    async def work(_: World) -> Any:
        return await _Merge(fake_replicas, call_of(ListQuery()), str).run()

    assert [row.name for row in run(work).rows] == ["a", "b", "c"]
    assert fake_replicas.settled == ["c"]


@pytest.mark.parametrize("reverse", [False, True])
def test_merged_page_does_not_fetch_every_tombstone(*, reverse: bool) -> None:
    deleted = {f"{side}{number:03}": (1, False) for side in "az" for number in range(200)}
    fake_replicas = FakeReplicas([deleted, deleted, {**deleted, "m": (1, True)}], None)

    async def work(_: World) -> Any:
        call = call_of(ListQuery(reverse=reverse))
        return await _Merge(fake_replicas, call, str, batch_rows=10).run()

    assert [row.name for row in run(work).rows] == ["m"]
    assert fake_replicas.rounds == 5


def test_a_lost_summary_is_taken_from_another_replica() -> None:
    """A damaged row never hides an intact row with the same ballot.

    Two damaged rows are resolved by a quorum read.
    """
    fake_replicas = FakeReplicas([{"a": (1, True)}] * 3, None)
    for damaged_count in (1, 2):
        for number in range(damaged_count):
            put(fake_replicas._indexes[number], "a", 1, live=True, damaged=True)

        async def work(_: World) -> Any:
            return await _Merge(fake_replicas, call_of(ListQuery()), str).run()

        assert run(work).rows == [ListedRow("a", "a 1")]


def test_listing_cost_depends_on_rows_returned_not_names_skipped() -> None:
    """Skipping all the names under one common prefix takes a single seek."""
    index = MemoryIndex()
    chance = random.Random(1)
    for number in range(5000):
        put(index, f"deep/{number:06d}{chance.random()}", 1, live=True)
    put(index, "flat", 1, live=True)
    touched = 0
    scan = index.scan

    class Counting(MemoryIndex):
        def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Any:
            nonlocal touched
            for pair in scan(start, end, reverse=reverse):
                touched += 1
                yield pair

    page = decode(list_page(Counting(), call_of(ListQuery(delimiter="/"))))
    assert [row.name for row in page.rows] == ["deep/", "flat"]
    assert touched < 10


@settings(max_examples=100)
@given(
    st.lists(names(), min_size=1, max_size=25),
    st.lists(st.tuples(st.integers(0), st.booleans(), queries()), max_size=8),
    st.integers(1, 6),
)
def test_gaps_hide_no_row(
    deleted: list[str], steps: list[tuple[int, bool, ListQuery]], skips_max: int
) -> None:
    """Names are written between listings, which record gaps and pause at any row."""
    index, gaps = MemoryIndex(), ListingGaps()
    for name in deleted:
        put(index, name, 1, live=False)
    for number, live, query in steps:
        name = deleted[number % len(deleted)] + "a" * (number % 2)
        put(index, name, 2, live=live)
        gaps.cut(RANGE, name.encode(), wire.LIVE if live else wire.TOMBSTONE)
        for call in map(call_of, (query, ListQuery(reverse=query.reverse))):
            pager, page = Pager(call, gaps=gaps), None
            with mock.patch.object(listing, "GAP_ROWS", 2):
                while page is None:
                    page = pager.step(index, skips_max)
            assert page == list_page(index, call)


def test_hidden_records_are_counted_while_they_change() -> None:
    rng, index = random.Random(1), MemoryIndex()
    counts = HiddenCounts(index)
    put(index, "template", 1, live=True)
    template = rows.unpack_register(index.get(rows.register_key(RANGE, b"template")))
    stored: dict[bytes, RegisterRow] = {}
    results = []
    for number in range(300):
        name = b"x" * rng.choice((0, 440)) + b"%d" % rng.randrange(40)
        row = template._replace(flags=rng.choice((wire.LIVE, wire.HIDDEN, wire.TOMBSTONE)))
        index.put(rows.register_key(RANGE, name), rows.pack_register(row))
        counts.update(RANGE, name, stored.get(name), row)
        stored[name] = row
        if number > 100:
            results.append(counts.step(RANGE, scan_rows=1))
            assert results[-1] in {None, sum(row.flags == wire.HIDDEN for row in stored.values())}
    assert results[30] is None
    assert results[-1]
