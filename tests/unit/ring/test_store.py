from __future__ import annotations

import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from core.errors import Conflict, Corrupt, NotFound
from core.real import write_durably
from ring.build import build
from ring.epoch import Epoch
from ring.file import encode_epoch
from ring.goal import Goal
from ring.store import RingStore, load_epoch
from tests.model import rings

DRAFT = rings.draft(rings.devices(1, 4, 1))
FIRST = build(DRAFT, None).epoch
SECOND = build(DRAFT.with_weight(0, 50), FIRST).epoch


def test_epochs_are_written_once_and_the_newest_is_current(tmp_path: Path) -> None:
    """The directory is created on demand, and older epochs are kept."""
    store = RingStore(tmp_path / "ring")
    assert (store.numbers(), store.current()) == ([], None)
    store.write(FIRST)
    path = store.write(SECOND)
    assert path.name == "ring-000003.epoch"
    assert store.numbers() == [1, 3]
    current = store.current()
    assert current is not None
    assert encode_epoch(current) == encode_epoch(SECOND)
    assert encode_epoch(store.load(1)) == encode_epoch(FIRST)
    assert sorted(path.name for path in store.directory.iterdir()) == [
        "ring-000001.epoch",
        "ring-000003.epoch",
    ]


def test_a_written_epoch_never_changes(tmp_path: Path) -> None:
    """Rewriting identical bytes succeeds, but different bytes are rejected."""
    store = RingStore(tmp_path)
    store.write(FIRST)
    store.write(FIRST)
    with pytest.raises(Conflict, match="different epoch 1"):
        store.write(build(rings.draft(DRAFT.devices, seed=8), None).epoch)


def test_concurrent_different_epochs_with_one_number_conflict(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The conductor publishes an epoch just as an operator accepts a device loss."""

    def slow_write(path: Path, data: bytes, mode: int) -> None:
        time.sleep(0.2)
        write_durably(path, data, mode)

    def try_publish(epoch: Epoch) -> bool:
        try:
            RingStore(tmp_path).publish(epoch)
        except Conflict:
            return False
        return True

    monkeypatch.setattr("ring.store.write_durably", slow_write)
    epochs = [FIRST, build(rings.draft(DRAFT.devices, seed=8), None).epoch]
    with ThreadPoolExecutor(2) as pool:
        assert sorted(pool.map(try_publish, epochs)) == [False, True]


def test_long_ring_change_can_be_reverted(tmp_path: Path) -> None:
    """The starting epoch is kept until the change ends, along with the last few."""
    store = RingStore(tmp_path)
    store.write_draft(DRAFT)
    store.publish(FIRST)
    store.write_goal(Goal(DRAFT, 1, 1, 1, 1))
    epoch = FIRST
    for _ in range(20):
        epoch = epoch.readdressed({})
        store.publish(epoch)
    assert store.numbers() == [1, *range(6, 22)]
    store.end_goal()
    store.publish(epoch.readdressed({}))
    assert store.numbers() == [*range(7, 23)]


def test_damaged_newest_file_is_skipped_and_reported(tmp_path: Path) -> None:
    """The file is truncated, empty or holds another epoch number."""
    store = RingStore(tmp_path)
    store.write(FIRST)
    path = store.write(SECOND)
    intact = path.read_bytes()
    for damaged in (intact[:-5], b"", encode_epoch(FIRST)):
        path.write_bytes(damaged)
        result = store.newest()
        assert result.epoch is not None
        assert result.epoch.number == 1
        assert [str(path) in error.message for error in result.damaged] == [True]
        with pytest.raises(Corrupt):
            store.load(3)


def test_missing_epoch_or_draft_raises_not_found(tmp_path: Path) -> None:
    store = RingStore(tmp_path)
    with pytest.raises(NotFound):
        load_epoch(tmp_path / "ring-000001.epoch")
    with pytest.raises(NotFound, match="no ring"):
        store.draft()
    assert not store.has_draft()


def test_the_draft_is_replaced(tmp_path: Path) -> None:
    store = RingStore(tmp_path)
    store.write_draft(DRAFT)
    store.write_draft(DRAFT.with_weight(1, 3))
    assert store.draft() == DRAFT.with_weight(1, 3)
    assert store.has_draft()


def test_only_one_writer_works_at_a_time(tmp_path: Path) -> None:
    """A second writer gets an error that suggests retrying, until the lock is released."""
    store = RingStore(tmp_path)
    with store.locked(), pytest.raises(Conflict, match="try again"), RingStore(tmp_path).locked():
        pass
    with store.locked():
        pass


def test_restored_directory_drops_stale_draft_and_goal(tmp_path: Path) -> None:
    """The old copy's staged and active changes would undo later ring changes."""
    store = RingStore(tmp_path / "ring")
    store.write(FIRST)
    store.write_draft(DRAFT.with_weight(0, 50))
    store.write_goal(Goal(DRAFT.with_weight(0, 50), 1, 1, 1, 1))
    shutil.copytree(store.directory, tmp_path / "copy")
    store.publish(SECOND)
    assert store.goal() is not None
    last = build(DRAFT.with_weight(1, 7), SECOND).epoch
    store.write_draft(DRAFT.with_weight(1, 7))
    store.publish(last)
    copy = RingStore(tmp_path / "copy")
    assert copy.goal() is not None
    copy.store(last)  # A device has supplied the newer ring.
    assert copy.goal() is None
    assert copy.draft() == store.draft()
    copy.write_draft(DRAFT)
    assert copy.draft() == DRAFT
