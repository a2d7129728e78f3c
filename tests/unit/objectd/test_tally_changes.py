"""Tests for the journal of changed tallies, and for scans of selected partitions."""

from __future__ import annotations

import random

import pytest

from objectd.index import rows, tally_changes
from objectd.index.memory import MemoryIndex
from objectd.index.partition_digest import scan_partitions, tally_prefix
from objectd.index.tally_changes import TallyChanges


def test_journal_lists_each_later_change_once() -> None:
    changes = TallyChanges(1)
    changes.record(0, 1)
    changes.record(0, 2)
    cursor = changes.cursor
    assert changes.since(cursor) == []
    for partition in (1, 3, 1):
        changes.record(0, partition)
    assert changes.since(cursor) == [(0, 1), (0, 3)]


def test_journal_rejects_a_cursor_that_it_cannot_serve(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tally_changes, "ENTRIES_MAX", 2)
    changes = TallyChanges(1)
    cursors = []
    for partition in range(3):
        cursors.append(changes.cursor)
        changes.record(0, partition)
    assert [changes.since(cursor) for cursor in cursors] == [None, None, [(0, 2)]]
    assert changes.since(None) is None
    assert TallyChanges(2).since(cursors[0]) is None


def test_scan_returns_exactly_the_rows_of_the_selected_partitions() -> None:
    rng = random.Random(1)
    for _ in range(100):
        index = MemoryIndex()
        stored = {(rng.randrange(3), rng.randrange(20), rng.randrange(2)) for _ in range(30)}
        for key in stored:
            index.put(rows.piece_tally_key(*key), b"")
        selected = rng.sample(range(20), rng.randrange(20))
        assert [key for _, key, _ in scan_partitions(index, tally_prefix(1), selected)] == [
            rows.piece_tally_key(*key)
            for key in sorted(stored)
            if key[0] == 1 and key[1] in selected
        ]
