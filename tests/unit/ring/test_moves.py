from __future__ import annotations

import dataclasses

import pytest

from core.errors import Refused
from ring.build import build
from ring.moves import Move, Moves, moves_between
from tests.model import rings

DRAFT = rings.draft(rings.devices(1, 4, 1), part_power=9)
EPOCH = build(DRAFT, None).epoch


def test_moves_use_device_ids_and_reproduce_the_new_table() -> None:
    target_draft = dataclasses.replace(
        DRAFT, devices=(rings.device(77, zone=0, node=9), *DRAFT.devices[1:])
    )
    change = build(target_draft, EPOCH)
    rows = [list(row) for row in rings.rows(EPOCH, 3)]
    for move in change.moves:
        assert rows[move.partition][move.replica] == move.source
        rows[move.partition][move.replica] = move.target
    assert [tuple(row) for row in rows] == rings.rows(change.epoch, 3)
    assert {move.source for move in change.moves} == {0}


def test_no_moves_between_an_epoch_and_itself() -> None:
    """This exercises the fast path for equal chunks."""
    assert len(moves_between(EPOCH, EPOCH)) == 0


def test_rings_with_different_part_power_or_seed_are_not_comparable() -> None:
    for other in (rings.draft(DRAFT.devices, part_power=8), rings.draft(DRAFT.devices, seed=8)):
        with pytest.raises(Refused, match="part power or seed"):
            moves_between(EPOCH, build(other, None).epoch)


def test_moves_can_be_read_more_than_once() -> None:
    """`Moves` is a sequence, not an iterator."""
    moves = Moves()
    moves.append(Move(3, 70_000, 2, 100_000, 5))
    assert list(moves) == list(moves) == [Move(3, 70_000, 2, 100_000, 5)]
    assert len(moves) == 1
