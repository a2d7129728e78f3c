"""What Prometheus sends (`remote_write` 1.0): protocol buffers, packed with snappy. Pure.

Reference: the messages WriteRequest, TimeSeries, Label and Sample of prometheus/prompb. Fields that are not known are left out, as the
format wants; exemplars are such.
"""

from __future__ import annotations

import struct
from collections.abc import Generator, Iterator
from itertools import islice
from typing import NamedTuple

import cramjam

from core.api.fault import Fault
from meterd.promql.errors import BAD_DATA, QueryRefused

BODY_BYTES_MAX = 4 << 20  # as it comes
UNPACKED_BYTES_MAX = 32 << 20
SAMPLES_MAX = 100_000
SERIES_MAX = 20_000  # Prometheus sends 2,000 at most, unless it is told otherwise
FIELDS_AT_ONCE = 1000  # a few milliseconds
INNER_FIELDS_MAX = 16  # of a label or a sample, which have two
PROTO = "proto=prometheus.writerequest"
LABELS_MAX = 1000  # of one series, as they come
FIELDS_MAX = (
    1_000_000  # of all messages within each other: an empty one has two bytes, which pack well
)
VARINT, FIXED64, LENGTH, FIXED32 = 0, 1, 2, 5


HISTOGRAMS = 4  # a field of a series


class Sent(NamedTuple):
    """One series with its samples; times are milliseconds since 1970 UTC. `wrong`: why it cannot be kept."""

    labels: dict[str, str]
    times_ms: list[int]
    values: list[float]
    wrong: str = ""


def _malformed(what: str) -> QueryRefused:
    return QueryRefused(f"the body cannot be read: {what}", BAD_DATA)


def check_kind(content_type: str, encoding: str) -> None:
    """Whether a body is what is read here: one of a later version would be taken for an empty one. Raises Fault."""
    parameters = [one.strip().replace('"', "") for one in content_type.lower().split(";")[1:]]
    proto = next((one for one in parameters if one.startswith("proto=")), PROTO)
    if encoding.strip().lower() not in {"", "snappy"} or proto != PROTO:
        raise Fault(415, "remote_write 1.0 is understood (prometheus.WriteRequest, in snappy)")


def unpacked(body: bytes) -> bytes:
    """The message. Raises QueryRefused, before any memory is taken for one that is too long."""
    try:
        length, _ = _varint(body, 0)
        if length > UNPACKED_BYTES_MAX:
            raise _malformed(f"it has more than {UNPACKED_BYTES_MAX} bytes")
        return bytes(cramjam.snappy.decompress_raw(body))
    except (cramjam.DecompressionError, IndexError) as error:
        raise _malformed(str(error)) from None


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """A number and where it ends. Raises IndexError, QueryRefused."""
    value = shift = 0
    while True:
        byte = data[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, at
        shift += 7
        if shift > 63:
            raise _malformed("a number is too long")


class _Count:
    """How many fields a request has had."""

    fields = 0
    _paused = 0

    def is_time(self) -> bool:
        """Whether enough has been read since the last pause for another one."""
        if self.fields - self._paused < FIELDS_AT_ONCE:
            return False
        self._paused = self.fields
        return True


def _fields(data: bytes, count: _Count) -> Iterator[tuple[int, int | bytes]]:
    """Numbers and contents of a message's fields. Raises IndexError, QueryRefused."""
    at = 0
    while at < len(data):
        count.fields += 1
        if count.fields > FIELDS_MAX:
            raise _malformed(f"it has more than {FIELDS_MAX} fields")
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
            raise _malformed(f"there is no kind {kind} of fields")
        if at + length > len(data):
            raise _malformed("it ends within a field")
        yield tag >> 3, data[at : at + length]
        at += length


def _text(value: int | bytes) -> str:
    if not isinstance(value, bytes):
        raise _malformed("a label is no text")
    try:
        return value.decode()
    except UnicodeDecodeError:
        raise _malformed("a label is not UTF-8") from None


def _message(value: int | bytes, count: _Count) -> dict[int, int | bytes]:
    """The last of each field of a message within."""
    if not isinstance(value, bytes):
        raise _malformed("a message is a number")
    found = list(islice(_fields(value, count), INNER_FIELDS_MAX + 1))
    if len(found) > INNER_FIELDS_MAX:
        raise _malformed(f"a label or a sample has more than {INNER_FIELDS_MAX} fields")
    return dict(found)


def _sample(value: int | bytes, count: _Count) -> tuple[int, float]:
    found = _message(value, count)
    time, number = found.get(2, 0), found.get(1, b"\0" * 8)
    if not isinstance(time, int) or not isinstance(number, bytes) or len(number) != 8:
        raise _malformed("a sample is no number with a time")
    return time - (1 << 64) if time >> 63 else time, struct.unpack("<d", number)[0]


def decoded(body: bytes) -> Iterator[Sent | None]:
    """All series of a request, one after the other; between them None, where others are to have their turn. Raises QueryRefused."""
    try:
        yield from _request(unpacked(body))
    except IndexError:
        raise _malformed("it ends within a number") from None


def _request(message: bytes) -> Iterator[Sent | None]:
    series, samples, count = 0, 0, _Count()
    for number, value in _fields(message, count):
        if count.is_time():
            yield None
        if number != 1:
            continue
        if not isinstance(value, bytes):
            raise _malformed("a series is a number")
        one = yield from _series(value, count)
        series, samples = series + 1, samples + len(one.values)
        if series > SERIES_MAX or samples > SAMPLES_MAX:
            raise _malformed(f"it has more than {SERIES_MAX} series or {SAMPLES_MAX} samples")
        yield one


def _series(message: bytes, count: _Count) -> Generator[None, None, Sent]:
    one, labels, wrong = Sent({}, [], []), 0, ""
    for part, inner in _fields(message, count):
        if count.is_time():
            yield None
        if part == 1:
            labels += 1
            if labels > LABELS_MAX:
                raise _malformed(f"a series has more than {LABELS_MAX} fields of labels")
            label = _message(inner, count)
            name = _text(label.get(1, b""))
            wrong = f"the label {name[:80]!r} comes twice" if name in one.labels else wrong
            one.labels[name] = _text(label.get(2, b""))
        elif part == 2:
            time_ms, sample = _sample(inner, count)
            one.times_ms.append(time_ms)
            one.values.append(sample)
        elif part == HISTOGRAMS:
            wrong = "native histograms are not kept"
    return one._replace(wrong=wrong)
