"""Encoding of time series in the Prometheus `remote_write` format."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping, Sequence

import cramjam

Sample = tuple[int, float]  # The timestamp is in milliseconds since the Unix epoch.


def _varint(value: int) -> bytes:
    parts = bytearray()
    while value > 0x7F:
        parts.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes((*parts, value))


def _field(number: int, content: bytes) -> bytes:
    return _varint(number << 3 | 2) + _varint(len(content)) + content


def encode_series(series: Iterable[tuple[Mapping[str, str], Sequence[Sample]]]) -> bytes:
    """Return a compressed `remote_write` request body."""
    message = bytearray()
    for labels, samples in series:
        encoded_series = b"".join(
            _field(1, _field(1, name.encode()) + _field(2, value.encode()))
            for name, value in sorted(labels.items())
        )
        for time_ms, value in samples:
            encoded_series += _field(
                2, b"\x09" + struct.pack("<d", value) + b"\x10" + _varint(time_ms)
            )
        message += _field(1, encoded_series)
    return bytes(cramjam.snappy.compress_raw(message))
