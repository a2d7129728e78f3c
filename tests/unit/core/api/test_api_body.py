"""Tests that abnormal JSON bodies are rejected instead of causing internal errors."""

from __future__ import annotations

import pytest

from core.api.body import DEPTH_MAX, decode_json


def nested_json(depth: int) -> bytes:
    """Return a JSON document with lists and objects nested `depth` levels deep."""
    return b'[{"a":' * (depth // 2) + b"1" + b"}]" * (depth // 2)


def test_body_nesting_depth_is_limited() -> None:
    """A value that this decoder barely accepts might be unreadable elsewhere once it is stored."""
    assert decode_json(nested_json(DEPTH_MAX))
    assert decode_json(b'["' + b"[" * 1000 + b'"]') == ["[" * 1000]
    for raw in (nested_json(DEPTH_MAX + 2), nested_json(900), nested_json(100_000)):
        with pytest.raises(ValueError, match=r"deep|not valid JSON"):
            decode_json(raw)


def test_invalid_json_is_rejected() -> None:
    """The inputs include lone surrogates, infinite numbers and other encodings."""
    for raw in (b"", b"NaN", b"1e999", b'"\\ud800"', b'"\xff"', b"{", b'{"a":1}x'):
        with pytest.raises(ValueError, match="not valid JSON"):
            decode_json(raw)
