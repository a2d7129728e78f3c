"""Stored volume structures round-trip, and any other data is rejected."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from core.errors import Corrupt
from volume.format.block_address import DATA_BLOCKS_MAX, HOLE
from volume.format.branch import BranchRow
from volume.format.checkpoint import (
    LeafAddress,
    Root,
    decode_delta,
    decode_root,
    encode_delta,
    encode_root,
    pack_leaf_addresses,
)
from volume.format.entry import DATA, END, MOVE, Entry, EntryRun, decode_footer, encode_footer
from volume.format.leaf import Leaf
from volume.format.space_accounting import Ledger
from volume.format.state import (
    Checkpoint,
    CheckpointPart,
    Origin,
    Pin,
    VolumeState,
    decode_state,
    encode_state,
)

branches = st.text("0123456789abcdef", min_size=16, max_size=16)
numbers = st.integers(1, 1 << 40)


@st.composite
def entries(draw: Any) -> Entry:
    kind = draw(st.sampled_from([DATA, MOVE, END]))
    common = (draw(branches), draw(numbers), draw(numbers), draw(st.integers(0, 1 << 44)))
    if kind == END:
        return Entry(kind, *common, successor=draw(branches))
    blocks = draw(st.integers(0, DATA_BLOCKS_MAX))
    runs = []
    for _ in range(draw(st.integers(0, 8))):
        block = draw(st.integers(0, (1 << 32) - DATA_BLOCKS_MAX - 1))
        if blocks and (kind == MOVE or draw(st.booleans())):
            offset = draw(st.integers(0, blocks - 1))
            length = draw(st.integers(1, blocks - offset))
        else:
            offset, length = HOLE, draw(st.integers(1, DATA_BLOCKS_MAX))
        source = (draw(numbers), draw(numbers)) if kind == MOVE else (0, 0)
        runs.append(EntryRun(block, length, offset, *source))
    return Entry(kind, *common, blocks, runs)


@given(entries(), st.binary(max_size=100))
def test_footer_round_trips(entry: Entry, data: bytes) -> None:
    """The data that precedes the footer does not matter."""
    decoded = decode_footer(data + encode_footer(entry))
    assert decoded == entry._replace(runs=list(entry.runs))


@given(entries(), st.data())
def test_damaged_footer_is_rejected(entry: Entry, data: st.DataObject) -> None:
    """The damage is one flipped bit or a truncation, at any position."""
    raw = bytearray(encode_footer(entry))
    at = data.draw(st.integers(0, len(raw) * 8 - 1))
    raw[at // 8] ^= 1 << at % 8
    with pytest.raises(Corrupt):
        decode_footer(raw)
    intact = encode_footer(entry)
    with pytest.raises(Corrupt):
        decode_footer(intact[: data.draw(st.integers(0, len(intact) - 1))])


@given(st.binary(max_size=300))
def test_every_parser_rejects_noise_as_corrupt(noise: bytes) -> None:
    for parse in [
        decode_footer,
        decode_root,
        lambda raw: list(decode_delta(raw)),
        decode_state,
        lambda raw: Leaf.decode(64, raw),
        lambda raw: Ledger.decode(raw, {}),
    ]:
        with pytest.raises(Corrupt):
            parse(noise)


@given(st.lists(entries(), max_size=5))
def test_delta_round_trips_in_order(found: list[Entry]) -> None:
    raw = encode_delta([encode_footer(entry) for entry in found])
    assert [entry._replace(runs=list(entry.runs)) for entry in found] == list(decode_delta(raw))
    with pytest.raises(Corrupt):
        list(decode_delta(raw[:-1]))


parts = st.builds(
    CheckpointPart, st.text("abc", min_size=1, max_size=3), st.text("xyz", max_size=3)
)
leaf_addresses = st.builds(LeafAddress, parts, st.integers(0, 1 << 40), st.integers(0, 1 << 20))


@given(
    st.dictionaries(st.integers(0, 1 << 18), leaf_addresses, max_size=10), st.binary(max_size=50)
)
def test_root_round_trips(found: dict[int, LeafAddress], front: bytes) -> None:
    """The address of every leaf is preserved."""
    leaf_parts, rows = pack_leaf_addresses(found)
    root = Root(7, 8, 9, 64, leaf_parts, rows, b"ledger")
    again = decode_root(front + encode_root(root))
    assert again == root
    assert again.leaf_addresses() == found


checkpoints = st.builds(
    Checkpoint,
    st.integers(0, 1 << 40),
    numbers,
    st.none() | parts,
    st.lists(parts, max_size=3).map(tuple),
    st.lists(parts, max_size=3).map(tuple),
)
pins = st.builds(
    Pin,
    st.sampled_from(["snapshot", "clone"]),
    st.text(max_size=5),
    numbers,
    numbers,
    numbers,
    checkpoints,
)


@given(
    st.lists(pins, max_size=3).map(tuple),
    st.lists(checkpoints, min_size=1, max_size=3).map(tuple),
    st.none() | st.builds(Origin, st.text(max_size=3), st.text(max_size=3), numbers),
)
def test_state_round_trips(
    some_pins: tuple[Pin, ...], some: tuple[Checkpoint, ...], origin: Origin | None
) -> None:
    rows = (BranchRow(1, "p", "0" * 16), BranchRow(5, "v", "1" * 16))
    state = VolumeState("v", 1, 2, 3, "gold", rows, some, pins=some_pins, origin=origin)
    assert decode_state(encode_state(state)) == state


@pytest.mark.parametrize(
    "rows",
    [
        (),
        (BranchRow(1, "other", "b"),),
        (BranchRow(3, "v", "b"), BranchRow(2, "v", "c")),
        (BranchRow(0, "v", "b"),),
    ],
)
def test_inconsistent_state_is_rejected(rows: tuple[BranchRow, ...]) -> None:
    """The branches are out of order, or none belongs to the volume."""
    state = VolumeState("v", 1, 2, 3, "gold", rows, (Checkpoint(0, 0),))
    with pytest.raises(Corrupt):
        decode_state(encode_state(state))
