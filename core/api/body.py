"""Strict decoding of JSON request bodies. Pure."""

from __future__ import annotations

from typing import Any

import msgspec

from core.decoding import DECODE_ERRORS

DEPTH_MAX = 100  # Maximum nesting of objects and lists.
# Decoding holds the interpreter lock for up to half a microsecond per value.
VALUES_MAX = 200_000


def has_too_many_values(raw: bytes) -> bool:
    """Return True if a JSON text has more than about `VALUES_MAX` values, without decoding it."""
    if _count_values(raw) <= VALUES_MAX:
        return False
    unescaped = raw.replace(b"\\\\", b"").replace(b'\\"', b"")
    if unescaped.count(b'"') > 4 * VALUES_MAX:  # Each value has at most a key and a string.
        return True
    return _count_values(b"".join(unescaped.split(b'"')[::2])) > VALUES_MAX


def _count_values(raw: bytes) -> int:
    return len(raw) if len(raw) <= VALUES_MAX else sum(map(raw.count, (b",", b"[", b"{")))


def decode_json(raw: bytes) -> Any:
    """Decode a JSON body whose nesting is within `DEPTH_MAX`.

    The decoder's own depth limit depends on the call stack. Without a fixed limit, a body accepted
    here might fail to decode when read back from the database.

    Raises:
        ValueError: The body is not JSON or is nested too deeply, or has too many values.
    """
    if has_too_many_values(raw):
        raise ValueError("the JSON has too many values")
    try:
        document = msgspec.json.decode(raw)
    except DECODE_ERRORS:
        raise ValueError("the text is not valid JSON") from None
    if raw.count(b"[") + raw.count(b"{") > DEPTH_MAX and _is_deep(document):
        raise ValueError("the JSON is nested too deeply")
    return document


def _is_deep(value: Any) -> bool:
    level = [value]
    for _ in range(DEPTH_MAX):
        level = [
            item
            for container in level
            for item in (container.values() if isinstance(container, dict) else container)
            if isinstance(item, (dict, list))
        ]
        if not level:
            return False
    return True
