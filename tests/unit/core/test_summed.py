"""Files with a checksum: one flipped bit is turned back, more are an error, and those without one cost nothing."""

from __future__ import annotations

import pytest

from core.checksummed_json import with_sum, without_sum
from core.errors import Corrupt

TOLD = b'{"name":"a","numbers":[1,2,3]}'


def test_every_single_bit_is_turned_back() -> None:
    """In the object and in its checksum."""
    data = with_sum(TOLD)
    for bit in range(8 * len(data)):
        flipped = (int.from_bytes(data) ^ 1 << bit).to_bytes(len(data))
        assert without_sum(flipped, "file") == TOLD


def test_two_are_an_error() -> None:
    """Although the object can be read."""
    with pytest.raises(Corrupt, match="file is damaged"):
        without_sum(with_sum(TOLD).replace(b"[1", b"[2"), "file")


def test_a_long_file_without_a_checksum_is_taken_as_it_is() -> None:
    """To try each of its bits would take days."""
    data = b'{"name":"%s"}' % (b"a" * 10_000_000)
    assert without_sum(data, "file") == data
