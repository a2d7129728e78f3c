"""The log of disk usage that the API process appends to once an hour.

`DATA/space.log` has one JSON line per sample: microseconds since 1970, used bytes and free bytes
over all disks of the ring.
"""

from __future__ import annotations

import contextlib

import msgspec

from core.decoding import DECODE_ERRORS
from core.installation import Installation
from ringstack.apid.operate.space import Point

FILE = "space.log"
SAMPLES_MAX = 24 * 92


def history(installation: Installation) -> list[Point]:
    """Return the recorded samples, oldest first, skipping unreadable lines."""
    points = []
    with contextlib.suppress(OSError):
        for line in (installation.data / FILE).read_bytes().splitlines()[-SAMPLES_MAX:]:
            with contextlib.suppress(*DECODE_ERRORS, TypeError):
                points.append(Point(*msgspec.json.decode(line, type=tuple[int, int, int])))
    return points


def append_sample(installation: Installation, point: Point) -> None:
    """Append a sample, and trim the log to `SAMPLES_MAX` lines once it exceeds twice that."""
    path = installation.data / FILE
    with path.open("ab") as file:
        file.write(msgspec.json.encode(point) + b"\n")
    lines = path.read_bytes().splitlines(keepends=True)
    if len(lines) > 2 * SAMPLES_MAX:
        new = path.with_suffix(".new")
        new.write_bytes(b"".join(lines[-SAMPLES_MAX:]))
        new.replace(path)
