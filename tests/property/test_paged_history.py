"""A history in pages behaves like the plain list of its versions, and stays a small tree."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from store import names
from store.history import version_order, versions
from store.history.paged_history import (
    PagedHistory,
    PagesNeeded,
    PagesUnwritten,
    containing,
    every_page,
)
from store.record import Entry, ObjectRecord, PageRef, Versions
from store.register.register_types import MutationResult, NewRecord, StoredRecord

T = TypeVar("T")
Edit = Callable[[list[Entry]], list[Entry]]


def version(number: int, kind: str = "timed") -> ObjectRecord:
    ids = {
        "timed": version_order.new_id(number, bytes(6)),
        "random": (-number).to_bytes(16, "little", signed=True),
        "null": b"",
    }
    return ObjectRecord(number, number % 7, "e" * 32, "", {}, (), 0, versions=Versions(ids[kind]))


class Key:
    """A key's record and its stored pages, which counts page reads and writes."""

    def __init__(self, embedded: list[ObjectRecord], page_entries: int) -> None:
        self.stored = StoredRecord(b"", 0, names.encode_object(versions.combine(embedded)), b"")
        self.pages: dict[bytes, bytes] = {}
        self.reads = self.writes = 0
        self._page_entries = page_entries
        self._numbers = itertools.count()

    def run(self, work: Callable[[PagedHistory], T]) -> tuple[T, PagedHistory]:
        history = PagedHistory(lambda size: next(self._numbers).to_bytes(size, "big"))
        history.page_entries = self._page_entries
        while True:
            try:
                return work(history), history
            except PagesNeeded as needed:
                for page in needed.pages:
                    self.reads += 1
                    record = names.decode_object(self.pages[page.id])
                    history.known[page.id] = names.older_entries(record)
            except PagesUnwritten as unwritten:
                for page_id, entries in unwritten.pages.items():
                    self.writes += 1
                    assert 0 < len(entries) <= self._page_entries
                    self.pages[page_id] = names.encode_object(
                        versions.combine([version(0), *entries])
                    )
                    history.on_written(page_id)

    def edit(self, page_filter: Callable[[PageRef], bool], change: Edit) -> None:
        def work(pages: PagedHistory) -> ObjectRecord:
            return pages.close(pages.open_leading(change(pages.open(self.stored, page_filter)), 1))

        record, pages = self.run(work)
        new = NewRecord(names.encode_object(record))
        for page_id in pages.take_unused(MutationResult(self.stored, b"", new)):
            del self.pages[page_id]
        self.stored = self.stored._replace(record=new.record)

    def listed(self, marker: bytes, count: int, *, reverse: bool) -> list[Entry]:
        def work(pages: PagedHistory) -> list[Entry]:
            entries = pages.open(self.stored, partial(version_order.spans_marker, marker=marker))
            entries = version_order.entries_after(entries, marker, reverse=reverse)
            return pages.open_leading(entries, count, reverse=reverse)

        return self.run(work)[0][:: -1 if reverse else 1][:count]


def without(ids: set[bytes], entries: list[Entry]) -> list[Entry]:
    if any(versions.has_id(entry, b"") for entry in entries) and b"" in ids:
        entries = version_order.flag_null_position(entries)
    return [entry for entry in entries if not any(versions.has_id(entry, key) for key in ids)]


def pushed(new: ObjectRecord, entries: list[Entry]) -> list[Entry]:
    return [new, *(entry for entry in entries if not versions.has_id(entry, new.version_id))]


def tagged(version_id: bytes, entries: list[Entry]) -> list[Entry]:
    return [
        replace(entry, size=entry.size + 1) if versions.has_id(entry, version_id) else entry
        for entry in entries
    ]


def comparable(entries: list[Entry]) -> list[Entry]:
    """A sole null version is stored without its version information."""
    return [
        replace(entry, versions=entry.versions or Versions(b""))
        for entry in versions.only_versions(entries)
    ]


@given(st.integers(2, 5), st.integers(1, 40), st.data())
def test_pages_are_equivalent_to_a_list(capacity: int, count: int, data: st.DataObject) -> None:
    """The history starts embedded, as an earlier release stored it, with some random IDs."""
    embedded = [version(n, "timed" if n > count // 3 else "random") for n in range(count, 0, -1)]
    key, expected = Key(embedded, capacity), list[Entry](embedded)
    markers = [b"", *(record.version_id for record in embedded)]
    for number in range(count + 1, count + 16):
        ids = [record.version_id for record in versions.only_versions(expected)]
        step = data.draw(st.sampled_from(["timed", "timed", "null", "remove", "prune", "tag"]))
        if step in {"timed", "null"}:
            new = version(number, step)
            markers.append(new.version_id)
            page_filter, change = containing(new.version_id), partial(pushed, new)
        elif step == "tag":
            target = data.draw(st.sampled_from(ids))
            page_filter, change = containing(target), partial(tagged, target)
        else:
            removed = data.draw(st.sets(st.sampled_from(ids), max_size=len(ids) - 1))
            page_filter = every_page if step == "prune" else containing(*removed)
            change = partial(without, removed)
        key.edit(page_filter, change)
        expected = change(expected)

        entries, pages = key.run(lambda pages: pages.open(key.stored, every_page))
        assert comparable(entries) == comparable(expected)
        assert pages.known.keys() == key.pages.keys()
        record = names.decode_object(key.stored.record)
        summary = names.version_summary(record)
        assert summary.older_count == len(expected) - 1
        assert summary.older_size == sum(entry.size for entry in expected[1:])
        heights = [getattr(entry, "height", 0) for entry in names.older_entries(record)]
        assert heights == sorted(heights)
        assert all(heights.count(height) < capacity + capacity // 4 for height in heights)
        marker, reverse = data.draw(st.sampled_from(markers)), data.draw(st.booleans())
        following = version_order.entries_after(expected, marker, reverse=reverse)
        following = following[:: -1 if reverse else 1][:5]
        assert comparable(key.listed(marker, 5, reverse=reverse)) == comparable(following)


def test_change_in_a_long_history_touches_one_page_per_height() -> None:
    """This includes the removal of the null version, which flags all older versions."""
    embedded = [version(n, "null" if n == 1_000 else "timed") for n in range(2_000, 0, -1)]
    key = Key(embedded, 8)
    key.edit(containing(), list)
    assert len(key.stored.record) < 3_000
    for version_id in (b"", embedded[0].version_id, embedded[-1].version_id):
        key.reads = key.writes = 0
        key.edit(containing(version_id), partial(without, {version_id}))
        assert max(key.reads, key.writes) <= 3
    key.reads = key.writes = 0
    assert key.listed(b"", 1, reverse=False)[0].modified_us == 999
    assert key.reads <= 3
    key.edit(every_page, partial(without, {version(1_500).version_id}))
    assert key.writes <= 3
