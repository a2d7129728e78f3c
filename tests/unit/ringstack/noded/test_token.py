"""Tests for the text format and storage of join tokens."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from core.errors import Refused
from ringstack.noded import join_token


@given(st.binary(min_size=32, max_size=32), st.binary(min_size=24, max_size=24))
def test_token_round_trips(fingerprint: bytes, secret: bytes) -> None:
    """Surrounding whitespace from copying and pasting is ignored."""
    text = join_token.encode_token(fingerprint, secret)
    assert join_token.decode_token(f" {text}\n") == (fingerprint, secret)


@given(st.text(max_size=100))
def test_invalid_token_text_is_rejected(text: str) -> None:
    """Every invalid input raises Refused."""
    with pytest.raises(Refused):
        join_token.decode_token(text)
    with pytest.raises(Refused):
        join_token.decode_token(join_token.PREFIX + text)


def test_expired_tokens_are_purged_and_used_tokens_rejected(tmp_path: Path) -> None:
    """The token file must not grow without bound."""
    for number in range(3):
        join_token.store(tmp_path, bytes([number]), until_us=number, now_us=0)
    join_token.store(tmp_path, b"new", until_us=100, now_us=50)
    assert (tmp_path / join_token.FILE).read_text().count("until_us") == 1
    for number in range(join_token.TOKENS_MAX - 1):
        if number < 3:
            join_token.store(tmp_path, bytes([number]), until_us=100, now_us=50)
    join_token.check(tmp_path, b"new", 99)
    join_token.use(tmp_path, b"new")
    with pytest.raises(Refused):
        join_token.check(tmp_path, b"new", 99)


def test_damaged_token_file_admits_no_node(tmp_path: Path) -> None:
    """New tokens can still be created."""
    (tmp_path / join_token.FILE).write_bytes(b"{")
    with pytest.raises(Refused):
        join_token.check(tmp_path, b"x", 1)
    join_token.store(tmp_path, b"x", until_us=10, now_us=0)
    join_token.check(tmp_path, b"x", 1)
