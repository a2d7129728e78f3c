from __future__ import annotations

import pytest

from core.errors import Corrupt
from ring.build import build
from ring.epoch import Epoch
from ring.history import epoch_number, epoch_numbers, file_name, newest
from tests.model import rings

EPOCH = build(rings.draft(rings.devices(1, 3, 1)), None).epoch


@pytest.mark.parametrize("number", [1, 7, 999_999, 1_000_000, 2**24 - 1])
def test_file_name_round_trips_epoch_number(number: int) -> None:
    """Names have at least six digits, and more when needed."""
    assert epoch_number(file_name(number)) == number


@pytest.mark.parametrize(
    "name",
    [
        "ring-000000.epoch",
        "ring-1.epoch",
        "ring-0000001.epoch",
        "ring-16777216.epoch",
        "ring-000001.epoch.tmp",
        ".ring-000001.epoch",
        "ring-00000x.epoch",
        "ring-000001.epoch\n",
        "builder.json",
    ],
)
def test_other_file_names_are_not_epochs(name: str) -> None:
    """Temporary files, non-canonical spellings and unrelated files are ignored."""
    assert epoch_number(name) is None


def test_numbers_are_sorted() -> None:
    """The result does not depend on directory order."""
    names = [file_name(10), "x", file_name(2), file_name(1_000_000)]
    assert epoch_numbers(names) == [2, 10, 1_000_000]


def test_newest_intact_epoch_is_current_and_damage_is_reported() -> None:

    def load(number: int) -> Epoch:
        if number == 3:
            raise Corrupt("CorruptRing", "ring-000003.epoch: checksum mismatch")
        assert number == 2
        return EPOCH

    result = newest([1, 3, 2], load)
    assert result.epoch is EPOCH
    assert [error.message for error in result.damaged] == ["ring-000003.epoch: checksum mismatch"]
    assert newest([], load).epoch is None
