"""Decoder for Prometheus `remote_write` 1.0: snappy-compressed protocol buffers. Pure.

Reference: the messages WriteRequest, TimeSeries, Label and Sample of prometheus/prompb. Unknown
fields, including exemplars, are skipped, as the format requires.
"""

from __future__ import annotations

import struct
from collections.abc import Generator, Iterator
from itertools import islice
from typing import NamedTuple

import cramjam

from core.api.fault import Fault
from ringstack.services.telemetry.promql.errors import BAD_DATA, QueryError

BODY_BYTES_MAX = 4 << 20  # Compressed size.
UNPACKED_BYTES_MAX = 32 << 20
SAMPLES_MAX = 100_000
SERIES_MAX = 20_000  # Prometheus sends at most 2,000 by default.
FIELDS_PER_BATCH = 1000  # A few milliseconds of decoding.
INNER_FIELDS_MAX = 16  # Per label or sample, which normally has two fields.
PROTO = "proto=prometheus.writerequest"
LABELS_MAX = 1000  # Per series, counted before validation.
FIELDS_MAX = (
    # Total over all nested messages. An empty message takes two bytes, which compress well.
    1_000_000
)
VARINT, FIXED64, LENGTH, FIXED32 = 0, 1, 2, 5


HISTOGRAMS = 4  # Field number in TimeSeries.


class ReceivedSeries(NamedTuple):
    """One received series with its samples.

    Times are milliseconds since 1970 UTC. If the series cannot be stored, `error` holds the reason.
    """

    labels: dict[str, str]
    times_ms: list[int]
    values: list[float]
    error: str = ""


def _malformed(reason: str) -> QueryError:
    return QueryError(f"invalid request body: {reason}", BAD_DATA)


def check_content_type(content_type: str, encoding: str) -> None:
    """Raise a 415 fault unless the headers indicate `remote_write` 1.0 with snappy.

    A body of a later version would otherwise decode as an empty request.
    """
    parameters = [
        parameter.strip().replace('"', "") for parameter in content_type.lower().split(";")[1:]
    ]
    proto = next((parameter for parameter in parameters if parameter.startswith("proto=")), PROTO)
    if encoding.strip().lower() not in {"", "snappy"} or proto != PROTO:
        raise Fault(
            415, "only remote_write 1.0 is supported (prometheus.WriteRequest, snappy-compressed)"
        )


def decompress(body: bytes) -> bytes:
    """Decompress a request body.

    Raises:
        QueryError: The body is corrupt or too large. The size is checked before any memory is
            allocated.
    """
    try:
        length, _ = _varint(body, 0)
        if length > UNPACKED_BYTES_MAX:
            raise _malformed(f"the request has more than {UNPACKED_BYTES_MAX} bytes")
        return bytes(cramjam.snappy.decompress_raw(body))
    except (cramjam.DecompressionError, IndexError) as error:
        raise _malformed(str(error)) from None


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """Decode the varint at offset `at` and return its value and end offset.

    Raises:
        IndexError: The data is truncated.
        QueryError: The varint is too long.
    """
    value = shift = 0
    while True:
        byte = data[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, at
        shift += 7
        if shift > 63:
            raise _malformed("a varint is too long")


class _FieldCounter:
    """Counter of the fields decoded so far in one request."""

    fields = 0
    _paused = 0

    def should_pause(self) -> bool:
        """Return True once per `FIELDS_PER_BATCH` fields, when other tasks should get to run."""
        if self.fields - self._paused < FIELDS_PER_BATCH:
            return False
        self._paused = self.fields
        return True


def _fields(data: bytes, count: _FieldCounter) -> Iterator[tuple[int, int | bytes]]:
    """Yield the number and content of each field of a message.

    Raises:
        IndexError: A varint is truncated.
        QueryError: The message is malformed or has too many fields.
    """
    at = 0
    while at < len(data):
        count.fields += 1
        if count.fields > FIELDS_MAX:
            raise _malformed(f"the request has more than {FIELDS_MAX} fields")
        tag, at = _varint(data, at)
        kind = tag & 7
        if kind == VARINT:
            value, at = _varint(data, at)
            yield tag >> 3, value
            continue
        if kind == LENGTH:
            length, at = _varint(data, at)
        elif kind in {FIXED64, FIXED32}:
            length = 8 if kind == FIXED64 else 4
        else:
            raise _malformed(f"unknown wire type {kind}")
        if at + length > len(data):
            raise _malformed("truncated field")
        yield tag >> 3, data[at : at + length]
        at += length


def _text(value: int | bytes) -> str:
    if not isinstance(value, bytes):
        raise _malformed("a label is not a string")
    try:
        return value.decode()
    except UnicodeDecodeError:
        raise _malformed("a label is not UTF-8") from None


def _message(value: int | bytes, count: _FieldCounter) -> dict[int, int | bytes]:
    """Decode a nested message, keeping the last value of each field."""
    if not isinstance(value, bytes):
        raise _malformed("expected a message, found a number")
    fields = list(islice(_fields(value, count), INNER_FIELDS_MAX + 1))
    if len(fields) > INNER_FIELDS_MAX:
        raise _malformed(f"a label or a sample has more than {INNER_FIELDS_MAX} fields")
    return dict(fields)


def _sample(value: int | bytes, count: _FieldCounter) -> tuple[int, float]:
    fields = _message(value, count)
    time, number = fields.get(2, 0), fields.get(1, b"\0" * 8)
    if not isinstance(time, int) or not isinstance(number, bytes) or len(number) != 8:
        raise _malformed("a sample has no numeric value or no timestamp")
    return time - (1 << 64) if time >> 63 else time, struct.unpack("<d", number)[0]


def decode_request(body: bytes) -> Iterator[ReceivedSeries | None]:
    """Yield each series of a request body.

    A yielded None signals that the caller should let other tasks run.

    Raises:
        QueryError: The body is malformed or exceeds a limit.
    """
    try:
        yield from _request(decompress(body))
    except IndexError:
        raise _malformed("truncated varint") from None


def _request(message: bytes) -> Iterator[ReceivedSeries | None]:
    series, samples, count = 0, 0, _FieldCounter()
    for number, value in _fields(message, count):
        if count.should_pause():
            yield None
        if number != 1:
            continue
        if not isinstance(value, bytes):
            raise _malformed("expected a series, found a number")
        received = yield from _series(value, count)
        series, samples = series + 1, samples + len(received.values)
        if series > SERIES_MAX or samples > SAMPLES_MAX:
            raise _malformed(
                f"the request has more than {SERIES_MAX} series or {SAMPLES_MAX} samples"
            )
        yield received


def _series(message: bytes, count: _FieldCounter) -> Generator[None, None, ReceivedSeries]:
    received, labels, problem = ReceivedSeries({}, [], []), 0, ""
    for part, inner in _fields(message, count):
        if count.should_pause():
            yield None
        if part == 1:
            labels += 1
            if labels > LABELS_MAX:
                raise _malformed(f"a series has more than {LABELS_MAX} label fields")
            label = _message(inner, count)
            name = _text(label.get(1, b""))
            problem = f"duplicate label {name[:80]!r}" if name in received.labels else problem
            received.labels[name] = _text(label.get(2, b""))
        elif part == 2:
            time_ms, sample = _sample(inner, count)
            received.times_ms.append(time_ms)
            received.values.append(sample)
        elif part == HISTOGRAMS:
            problem = "native histograms are not supported"
    return received._replace(error=problem)
