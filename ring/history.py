"""File names and ordering of the epochs stored in a directory. Pure.

Epoch 7 is stored as `ring-000007.epoch`. The current epoch is the highest-numbered one with an
intact file. A corrupt newer file is reported but never used.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from core.errors import Corrupt
from ring.epoch import NUMBER_MAX, Epoch

_NAME = re.compile(r"ring-([0-9]{6,19})\.epoch\Z")


def file_name(number: int) -> str:
    """Return the file name of an epoch."""
    return f"ring-{number:06d}.epoch"


def epoch_number(name: str) -> int | None:
    """Return the epoch number in a file name, or None for any other file."""
    match = _NAME.match(name)
    if match is None:
        return None
    number = int(match[1])
    return number if 0 < number <= NUMBER_MAX and file_name(number) == name else None


def epoch_numbers(names: Iterable[str]) -> list[int]:
    """Return the epoch numbers found in file names, in ascending order."""
    return sorted(number for number in map(epoch_number, names) if number is not None)


@dataclass(frozen=True, slots=True)
class Newest:
    """Current epoch, or None, with the errors from corrupt newer files."""

    epoch: Epoch | None
    damaged: tuple[Corrupt, ...]


def newest(numbers: Iterable[int], load: Callable[[int], Epoch]) -> Newest:
    """Load the highest-numbered intact epoch. `load` raises Corrupt for a bad file."""
    damaged: list[Corrupt] = []
    for number in sorted(numbers, reverse=True):
        try:
            return Newest(load(number), tuple(damaged))
        except Corrupt as error:
            damaged.append(error)
    return Newest(None, tuple(damaged))
