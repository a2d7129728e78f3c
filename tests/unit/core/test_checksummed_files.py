"""Tests of checksummed files.

One flipped bit is corrected, more are an error, and files without a checksum are read unchanged.
"""

from __future__ import annotations

import pytest

from core.checksummed_json import with_sum, without_sum
from core.errors import Corrupt

DOCUMENT = b'{"name":"a","numbers":[1,2,3]}'


def test_any_single_bit_error_is_corrected() -> None:
    """The flipped bit may be in the object or in its checksum."""
    data = with_sum(DOCUMENT)
    for bit in range(8 * len(data)):
        flipped = (int.from_bytes(data) ^ 1 << bit).to_bytes(len(data))
        assert without_sum(flipped, "file") == DOCUMENT


def test_two_bit_errors_raise_corrupt() -> None:
    """The file is rejected even though it is still valid JSON."""
    with pytest.raises(Corrupt, match="file is damaged"):
        without_sum(with_sum(DOCUMENT).replace(b"[1", b"[2"), "file")


def test_long_file_without_a_checksum_is_accepted_unchanged() -> None:
    """Trying to correct each of its bits would take days."""
    data = b'{"name":"%s"}' % (b"a" * 10_000_000)
    assert without_sum(data, "file") == data
