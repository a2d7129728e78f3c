"""The pages of a long version history: which to read, which to write and which to delete. Pure.

A history is a list of entries, newest first. An entry is a version, or a `PageRef` that stands for
the entries of an immutable page. A page of height 1 holds versions, and a higher page holds
references to pages of the next lower height. The key's record holds a few entries of each height.

An operation *opens* the pages that it needs, which replaces their references with their entries. It
edits the resulting list. `close` then packs the list into pages again, and reuses every page whose
entries are unchanged. The key's record switches to the new pages in one mutation.

`store.objects.page_store` does the I/O that the signals `PagesNeeded` and `PagesUnwritten` request.
"""

from __future__ import annotations

import itertools
import sys
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from core.errors import Refused
from objectd import wire
from store import envelope, names
from store.history import version_order, versions
from store.record import Entry, ObjectRecord, PageRef
from store.register.register_types import MutationResult, NewRecord, StoredRecord

PAGE_ENTRIES = 32
PAGE_ID_BYTES = 16

PageFilter = Callable[[PageRef], bool]


def no_page(_page: PageRef) -> bool:
    """Select no page."""
    return False


def every_page(_page: PageRef) -> bool:
    """Select all pages."""
    return True


def containing(*version_ids: bytes) -> PageFilter:
    """Select the pages that may contain one of the versions."""
    return lambda page: any(version_order.may_contain(page, key) for key in version_ids)


class PagesNeeded(Refused):
    """Signal that `pages` must be loaded, and below them the pages that `page_filter` selects."""

    def __init__(self, pages: Sequence[PageRef], page_filter: PageFilter) -> None:
        super().__init__("PagesNeeded", "older versions must be loaded")
        self.pages = pages
        self.page_filter = page_filter


class PagesUnwritten(Refused):
    """Signal that new pages must be written before the key's record may reference them.

    `pages` has the entries of each page, by page ID. `frees_space` is True for a deletion.
    """

    def __init__(self, pages: versions.KnownPages, *, frees_space: bool) -> None:
        super().__init__("PagesUnwritten", "older versions must be moved to pages")
        self.pages = pages
        self.frees_space = frees_space


class _Opened(NamedTuple):
    page: PageRef
    entries: list[Entry]


class PagedHistory:
    """The pages that one operation on a key has loaded or written, over all its attempts.

    Attributes:
        page_entries: The capacity of a new page, at least 2. By default, no page is ever created.
        known: The entries of those pages, by page ID.
        missing: IDs of the pages that were not found.
    """

    def __init__(self, random_bytes: Callable[[int], bytes]) -> None:
        self._random_bytes = random_bytes
        self.page_entries = sys.maxsize
        self.known: dict[bytes, Sequence[Entry]] = {}
        self.missing: set[bytes] = set()
        self._new_ids: dict[bytes, bytes] = {}  # By encoded entries.
        self._created: dict[bytes, bool] = {}  # Whether the write has succeeded, by page ID.
        # The remaining fields describe the record that was opened last.
        self._fence = 0
        self._opened: list[_Opened] = []

    # -- Results of I/O ----------------------------------------------------------------------------

    def on_written(self, page_id: bytes) -> None:
        """Record that a majority has stored a new page."""
        self._created[page_id] = True

    def take_unused(self, outcome: MutationResult | None) -> list[bytes]:
        """Return the IDs of the pages to delete after a mutation. None means it was rejected."""
        unused = set(self._created)
        self._new_ids, self._created = {}, {}
        if outcome is None:
            return sorted(unused)
        if not outcome.certain:  # The record that took effect may be that of any attempt.
            return []
        if outcome.new is not None:
            unused |= self._page_ids(_history_of(outcome.before.record))
            unused -= self._page_ids(_history_of(outcome.new.record))
        return sorted(unused)

    def _page_ids(self, entries: Iterable[Entry]) -> set[bytes]:
        ids = {entry.id for entry in entries if isinstance(entry, PageRef)}
        return ids.union(*(self._page_ids(self.known.get(page_id, ())) for page_id in ids))

    # -- Opening -----------------------------------------------------------------------------------

    def open(self, current: StoredRecord, page_filter: PageFilter = no_page) -> list[Entry]:
        """Return a register's history with the selected pages opened, or raise PagesNeeded."""
        record = names.decode_object(current.record) if current.exists else None
        fence = 0 if record is None else versions.page_fence(record)
        if fence != self._fence:  # The new pages may have been deleted as orphans.
            self._fence, self._new_ids = fence, {}
        self._opened = []
        return self.open_more(versions.history(record), page_filter)

    def open_more(self, entries: Iterable[Entry], page_filter: PageFilter) -> list[Entry]:
        """Return `entries` with the selected pages opened, or raise PagesNeeded."""
        needed: list[PageRef] = []
        opened = self._open(entries, page_filter, needed)
        if needed:
            raise PagesNeeded(needed, page_filter)
        return opened

    def _open(
        self, entries: Iterable[Entry], page_filter: PageFilter, needed: list[PageRef]
    ) -> list[Entry]:
        result: list[Entry] = []
        for entry in entries:
            if not isinstance(entry, PageRef) or not page_filter(entry):
                result.append(entry)
            elif entry.id not in self.known:
                needed.append(entry)
            else:
                children = version_order.entries_below(entry, self.known[entry.id])
                self._opened.append(_Opened(entry, children))
                result += self._open(children, page_filter, needed)
        return result

    def open_leading(
        self, entries: Sequence[Entry], count: int, *, reverse: bool = False
    ) -> list[Entry]:
        """Open pages until the first `count` entries are versions, or raise PagesNeeded.

        With `reverse`, this applies to the last `count` entries.
        """
        while True:
            remaining, leading = count, set()
            for entry in reversed(entries) if reverse else entries:
                if remaining <= 0:
                    break
                if isinstance(entry, PageRef):
                    leading.add(entry)
                remaining -= versions.count_of(entry)
            if not leading:
                return list(entries)
            entries = self.open_more(entries, leading.__contains__)

    def open_window(
        self, current: StoredRecord, skip: int, limit: int
    ) -> tuple[list[Entry], list[ObjectRecord]]:
        """Return a register's history and a window of it, both newest first, or raise PagesNeeded.

        The window has the `limit` oldest versions that follow the `skip` oldest ones.
        """
        entries = self.open(current)
        if not skip and sum(map(versions.count_of, entries)) <= limit:
            entries = self.open_more(entries, every_page)  # This loads all heights in one attempt.
        while True:
            window: list[Entry] = []
            older_count = 0
            for entry in reversed(entries):
                count = versions.count_of(entry)
                if skip - count < older_count < skip + limit:
                    window.append(entry)
                older_count += count
            closed = {entry for entry in window if isinstance(entry, PageRef)}
            if not closed:
                return entries, versions.only_versions(reversed(window))
            entries = self.open_more(entries, closed.__contains__)

    def find(self, current: StoredRecord, version_id: bytes) -> ObjectRecord | None:
        """Return a version or None, or raise PagesNeeded. The newest includes its history."""
        newest = names.decode_object(current.record) if current.exists else None
        if newest is None or newest.version_id == version_id:
            return newest
        history = versions.only_versions(self.open(current, containing(version_id)))
        return next((version for version in history if version.version_id == version_id), None)

    # -- Closing -----------------------------------------------------------------------------------

    def replace(
        self, current: StoredRecord, changed: ObjectRecord, *, stamp: int = wire.NOTHING_NEW
    ) -> NewRecord:
        """Return the register entry in which `changed` replaces the version that `find` returned.

        Raises:
            PagesUnwritten: The version is in a page.
        """
        version_id = changed.version_id
        if names.decode_object(current.record).version_id != version_id:
            history = [
                changed if versions.has_id(entry, version_id) else entry
                for entry in self.open(current, containing(version_id))
            ]
            changed = self.close(history)
        return names.object_entry(changed, current.inline, stamp=stamp)

    def close(self, history: Sequence[Entry], *, frees_space: bool = False) -> ObjectRecord:
        """Return the key's record for an edited history, which must begin with a version.

        Raises:
            PagesUnwritten: The record would reference pages that are not stored yet.
        """
        if len(history) > self.page_entries:
            history = versions.share_duplicates(history)
        older = list(history[1:])
        used: list[bytes] = []
        height = 0
        while any(_height(entry) >= height for entry in older):
            older = self._pack(self._close_unchanged(older, height + 1), height, used)
            height += 1
        unwritten = {key: self.known[key] for key in used if not self._created[key]}
        if unwritten:
            raise PagesUnwritten(unwritten, frees_space=frees_space)
        return versions.combine([history[0], *older], self._fence)

    def _close_unchanged(self, entries: list[Entry], height: int) -> list[Entry]:
        """Restore the references to the opened pages of `height` whose entries are unchanged."""
        by_first = {
            _identity(opened.entries[0]): opened
            for opened in self._opened
            if opened.page.height == height
        }
        if not by_first:
            return entries
        result: list[Entry] = []
        at = 0
        while at < len(entries):
            opened = by_first.get(_identity(entries[at]))
            if opened is not None and entries[at : at + len(opened.entries)] == opened.entries:
                result.append(opened.page)
                at += len(opened.entries)
            else:
                result.append(entries[at])
                at += 1
        return result

    def _pack(self, entries: list[Entry], height: int, used: list[bytes]) -> list[Entry]:
        """Move the entries of `height` into new pages, and add the IDs of those pages to `used`.

        Entries that follow a higher page all move, so that heights never decrease along the key's
        record. Of the others, only full pages move, and at least a quarter of a page stays.
        """
        capacity = self.page_entries
        result: list[Entry] = []
        follows_page = False
        for run_height, group in itertools.groupby(entries, _height):
            run = list(group)
            unpaged_count = len(run)
            if run_height != height:
                follows_page = follows_page or run_height > height
            elif follows_page:
                unpaged_count = 0
            elif unpaged_count >= capacity + capacity // 4:
                unpaged_count -= (unpaged_count - capacity // 4) // capacity * capacity
            result += run[:unpaged_count]
            for start in range(unpaged_count, len(run), capacity):
                page = self._new_page(run[start : start + capacity])
                used.append(page.id)
                result.append(page)
        return result

    def _new_page(self, entries: Sequence[Entry]) -> PageRef:
        packed = names.pack_all(entries)
        page_id = self._new_ids.get(packed)
        if page_id is None:
            page_id = self._new_ids[packed] = self._random_bytes(PAGE_ID_BYTES)
            self.known[page_id], self._created[page_id] = entries, False
        return reference_to(page_id, entries)


def reference_to(page_id: bytes, entries: Sequence[Entry]) -> PageRef:
    """Return the reference to a page that holds `entries`."""
    parts = [entry if isinstance(entry, PageRef) else _as_page(entry) for entry in entries]
    flags = {part.below_null for part in parts}
    return PageRef(
        page_id,
        parts[0].height + 1,
        sum(part.count for part in parts),
        sum(part.size for part in parts),
        min(part.oldest_us for part in parts),
        max(part.newest_us for part in parts),
        any(part.has_null for part in parts),
        any(part.has_random_id for part in parts),
        flags.pop() if len(flags) == 1 else None,
    )


def _as_page(version: ObjectRecord) -> PageRef:
    version_id, at_us = version.version_id, version_order.position_us(version)
    is_random = bool(version_id) and version_order.creation_us(version_id) is None
    below_null = version_order.is_below_null(version)
    return PageRef(b"", 0, 1, version.size, at_us, at_us, not version_id, is_random, below_null)


def _height(entry: Entry) -> int:
    return entry.height if isinstance(entry, PageRef) else 0


def _identity(entry: Entry) -> bytes:
    return entry.id if isinstance(entry, PageRef) else entry.version_id


def _history_of(record: bytes) -> list[Entry]:
    return [] if record == envelope.NIL else versions.history(names.decode_object(record))
