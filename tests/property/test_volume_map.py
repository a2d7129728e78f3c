"""The extent map, write batches and ledger, compared with simple reference models."""

from __future__ import annotations

import weakref
from typing import Any

import numpy as np
from hypothesis import given, settings
from hypothesis import strategies as st

from volume.batch import ZERO_RUN_BLOCKS, Batch, overlay, split_zero_runs
from volume.contract import BLOCK_BYTES
from volume.format.block_address import HOLE, NEVER, address_of, holds_data
from volume.format.branch import BranchRow, BranchTable
from volume.format.entry import DATA, MOVE, Entry, EntryRun
from volume.format.extent_map import ExtentMap
from volume.format.leaf import Leaf
from volume.format.log_state import LogState
from volume.format.space_accounting import Ledger, RetainedPosition

LEAF_BLOCKS = 16
BLOCKS = 70
FAR_OBJECT_NUMBER = 1 << 23  # Too far apart for a narrow leaf to encode.


@st.composite
def runs(draw: Any) -> tuple[int, int, int]:
    """Generate (block, length, address), biased towards aligned runs."""
    unit = draw(st.sampled_from([1, 1, 2, 4, 8, 16]))
    block = draw(st.integers(0, (BLOCKS - unit) // unit)) * unit
    length = draw(st.integers(1, max(1, (BLOCKS - block) // unit))) * unit
    number = draw(st.integers(1, 9) | st.integers(FAR_OBJECT_NUMBER, FAR_OBJECT_NUMBER + 9))
    offset = draw(st.sampled_from([HOLE]) | st.integers(0, 500))
    return block, min(length, BLOCKS - block), address_of(number, offset)


def expected_addresses(operations: list[tuple[int, int, int]]) -> list[int]:
    """Return the expected block addresses. Zero writes to absent leaves are ignored."""
    model, leaves = [NEVER] * BLOCKS, set[int]()
    for block, length, address in operations:
        for number in range(length):
            data = holds_data(address)
            if not data and (block + number) // LEAF_BLOCKS not in leaves:
                continue
            model[block + number] = address + number if data else address
        if holds_data(address):
            leaves |= {at // LEAF_BLOCKS for at in range(block, block + length)}
    return model


@given(st.lists(runs(), max_size=12), st.booleans())
def test_extent_map_matches_list_model(work: list[tuple[int, int, int]], compact: bool) -> None:
    """Lookups by block and by run match, also after compaction and serialization.

    `assign` reports the displaced blocks.
    """
    extents, model = ExtentMap(LEAF_BLOCKS), [NEVER] * BLOCKS
    for number, (block, length, address) in enumerate(work):
        before = model
        model = expected_addresses(work[: number + 1])
        displaced = extents.assign(block, length, address)
        lost: dict[int, int] = {}
        for old in before[block : block + length]:
            if holds_data(old):
                lost[old >> 10] = lost.get(old >> 10, 0) + 1
        assert displaced == lost
        if compact:
            extents.coarsen()
    assert [extents.address(block) for block in range(BLOCKS)] == model
    assert extents.addresses(0, BLOCKS).tolist() == model
    expanded = [
        run.address + number * run.data
        for run in extents.runs(0, BLOCKS)
        for number in range(run.length)
    ]
    assert expanded == model
    counts: dict[int, int] = {}
    for address in model:
        if holds_data(address):
            counts[address >> 10] = counts.get(address >> 10, 0) + 1
    assert extents.live_counts() == counts
    for leaf in extents.leaves.values():
        again = Leaf.decode(LEAF_BLOCKS, leaf.encode())
        assert again.addresses(0, LEAF_BLOCKS).tolist() == leaf.addresses(0, LEAF_BLOCKS).tolist()


def test_adjacent_runs_are_merged() -> None:
    """Runs merge across leaves, and a span without leaves is a single run."""
    extents = ExtentMap(LEAF_BLOCKS)
    for block in range(0, 64, 4):
        extents.assign(block, 4, address_of(3, block))
    assert [(run.block, run.length) for run in extents.runs(0, 1 << 32)] == [
        (0, 64),
        (64, (1 << 32) - 64),
    ]


def test_regular_leaf_stores_one_number_per_extent() -> None:
    """A 64 KiB extent takes four bytes, also after it is split and merged again."""
    leaf = Leaf.for_run(1024, 0, 16, address_of(5, 0))
    for number in range(64):
        leaf.assign(number * 16, 16, address_of(5 + number, 16 * (number % 60)))
    assert (leaf.granule, leaf.memory_bytes) == (16, 64 * 4)
    leaf.assign(3, 1, address_of(99, 7))
    assert leaf.granule == 1
    leaf.assign(0, 16, address_of(5, 0))
    leaf.coarsen()
    assert (leaf.granule, leaf.memory_bytes) == (16, 64 * 4)


@st.composite
def batch_operations(draw: Any) -> list[tuple[str, int, int, int]]:
    return [
        (
            draw(st.sampled_from(["write", "write", "zero"])),
            draw(st.integers(0, 30)),
            draw(st.integers(1, 6) | st.integers(ZERO_RUN_BLOCKS - 1, ZERO_RUN_BLOCKS + 4)),
            draw(st.integers(1, 255)),
        )
        for _ in range(draw(st.integers(0, 20)))
    ]


@given(batch_operations())
def test_batches_over_a_map_read_like_a_bytearray(work: list[tuple[str, int, int, int]]) -> None:
    """Full batches are sealed. They read correctly both as overlays and once applied."""
    model = bytearray(50 * BLOCK_BYTES)
    batches, stored = [Batch(40)], bytearray(50 * BLOCK_BYTES)
    for kind, block, length, fill in work:
        data = (
            bytes([fill]) * (length * BLOCK_BYTES)
            if kind == "write"
            else bytes(length * BLOCK_BYTES)
        )
        model[block * BLOCK_BYTES : (block + length) * BLOCK_BYTES] = data
        has_room = batches[-1].can_write if kind == "write" else batches[-1].can_zero
        if not has_room(block, length):
            batches.append(Batch(40))
        if kind == "write":
            batches[-1].write(block, memoryview(data))
        else:
            batches[-1].zero(block, length)
    bodies = [batch.followed_by(b"") for batch in batches]
    read = bytearray(50 * BLOCK_BYTES)
    missing = overlay(batches, 0, 50, memoryview(read))
    for block, length in missing:
        assert not any(model[block * BLOCK_BYTES : (block + length) * BLOCK_BYTES])
    assert read == model
    for number, (batch, body) in enumerate(zip(batches, bodies, strict=True), 1):
        entry = batch.entry("0" * 16, number, 0, 0)
        assert entry.blocks * BLOCK_BYTES == len(body)
        for run in entry.runs:
            low = run.block * BLOCK_BYTES
            piece = bytes(run.length * BLOCK_BYTES)
            if run.offset != HOLE:
                start = run.offset * BLOCK_BYTES
                piece = body[start : start + run.length * BLOCK_BYTES]
            stored[low : low + len(piece)] = piece
    assert stored == model


def test_batch_does_not_retain_mostly_unused_buffer() -> None:
    """Otherwise a sparse image would stay in memory completely."""

    class Buffer(bytearray):
        """A bytearray that supports weak references."""

    buffer, batch = Buffer(64 * ZERO_RUN_BLOCKS * BLOCK_BYTES), Batch()
    watched = weakref.ref(buffer)
    batch.write(0, memoryview(buffer)[: ZERO_RUN_BLOCKS * BLOCK_BYTES])
    del buffer
    assert watched() is None


@settings(max_examples=60)
@given(
    st.lists(st.lists(st.tuples(st.integers(0, 40), st.integers(1, 5)), max_size=3), max_size=25),
    st.data(),
)
def test_ledger_counts_match_map_references(
    work: list[list[tuple[int, int]]], data: st.DataObject
) -> None:
    """The counts hold after writes, moves and serialization.

    Dead objects are those that the map does not reference.
    """
    state = LogState(ExtentMap(LEAF_BLOCKS), Ledger(1), 0, 0)
    for number, pieces in enumerate(work, 1):
        offset, written = 0, []
        move = data.draw(st.booleans())
        for block, length in pieces:
            source = int(state.map.address(block)) if move else 0
            written.append(EntryRun(block, length, offset, source, 1))
            offset += length
        entry = Entry(MOVE if move else DATA, "0" * 16, number, number, 0, offset, written)
        state.apply(entry)
        ledger, live = state.ledger, state.map.live_counts()
        assert ledger.live_blocks == sum(live.values())
        assert ledger.dead_since.keys() == {
            sequence for sequence in range(1, number + 1) if sequence not in live
        }
        sizes = {
            sequence: sum(length for _, length in work[sequence - 1])
            for sequence in range(1, number + 1)
        }
        assert ledger.blocks == sum(sizes.values())
        assert ledger.garbage(0) == sum(sizes[sequence] - live[sequence] for sequence in live)
        again = Ledger.decode(ledger.encode(), live)
        assert (again.dead_since, again.blocks, again.live_blocks, again.dead_blocks) == (
            ledger.dead_since,
            ledger.blocks,
            ledger.live_blocks,
            ledger.dead_blocks,
        )
        assert ledger.dead_blocks == sum(sizes[sequence] for sequence in ledger.dead_since)


@given(
    st.dictionaries(st.integers(1, 30), st.integers(0, 20), max_size=10),
    st.lists(st.tuples(st.integers(0, 40), st.integers(0, 10)), max_size=4),
    st.integers(0, 50),
)
def test_objects_needed_by_retained_position_are_not_removable(
    lives: dict[int, int], pins: list[tuple[int, int]], limit: int
) -> None:
    """This covers its data and the entries that recovery replays after its checkpoint."""
    ledger = Ledger(1)
    for number in sorted(lives):
        ledger.add_entry(number, 1, moved=False)
        ledger.add_live(number, 1)
        ledger.remove_live({number: 1}, number + lives[number])
    retained = [RetainedPosition(position, max(0, position - behind)) for position, behind in pins]
    for number in ledger.removable(retained, limit):
        death = number + lives[number]
        assert death <= limit
        for position, checkpoint in retained:
            assert not number <= position < death
            assert not checkpoint < number <= position


@given(st.lists(st.integers(1, 9), min_size=1, max_size=8), st.integers(1, 100))
def test_a_branch_table_finds_the_row_of_an_entry(gaps: list[int], sequence: int) -> None:
    """Bisection gives the same result as a linear search."""
    first, rows = 1, []
    for number, gap in enumerate(gaps):
        rows.append(BranchRow(first, "v", f"{number:016x}"))
        first += gap
    table = BranchTable(rows)
    linear_result = [row for row in rows if row.first <= sequence][-1]
    assert table.row(sequence) == linear_result
    following = [row.first for row in rows if row.first > sequence]
    assert table.end_of(sequence) == (following[0] - 1 if following else None)
    fork = BranchRow(sequence + 1, "clone", "f" * 16)
    forked = BranchTable([*table.until(sequence), fork])
    assert forked.row(sequence) == linear_result
    assert forked.row(sequence + 5) == fork


def test_block_address_encodes_object_offset_and_hole() -> None:
    assert np.uint64(address_of(5, 3)) == 5 * 1024 + 3
    assert holds_data(address_of(5, 3))
    assert not holds_data(address_of(5, HOLE))
    assert not holds_data(NEVER)


@given(st.integers(0, 40), st.lists(st.booleans(), min_size=1, max_size=80))
def test_split_zero_runs_separates_only_aligned_zero_runs(block: int, kinds: list[bool]) -> None:
    """The pieces cover every block once and in order.

    Zero pieces are aligned, long enough and really zero.
    """
    data = b"".join((b"\0" if zero else b"\1") * BLOCK_BYTES for zero in kinds)
    pieces = split_zero_runs(block, memoryview(data))
    at = block
    for low, count, zero in pieces:
        assert low == at
        at += count
        if zero:
            assert all(kinds[low - block : at - block])
            assert low % ZERO_RUN_BLOCKS == 0
            assert count % ZERO_RUN_BLOCKS == 0
    assert at == block + len(kinds)
    for low in range(
        -(-block // ZERO_RUN_BLOCKS) * ZERO_RUN_BLOCKS, at - ZERO_RUN_BLOCKS + 1, ZERO_RUN_BLOCKS
    ):
        if all(kinds[low - block : low - block + ZERO_RUN_BLOCKS]):
            assert any(zero and first <= low < first + count for first, count, zero in pieces)
