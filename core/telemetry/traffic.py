"""What a door of the object store has let in and out since it told last, as it travels to the API. Pure."""

from __future__ import annotations

from typing import Annotated

import msgspec

BUCKETS_MAX = 5000  # of one report
USED_MAX = 25_000  # with projects
NAME_BYTES_MAX = 256  # of a bucket
REPORT_BYTES_MAX = 8 << 20  # none that keeps to these is longer
Count = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]


class Used(msgspec.Struct, array_like=True):
    """Of one bucket; without its name, of the project as a whole."""

    project_id: str
    bucket: str
    requests: Count = 0
    incoming_bytes: Count = 0
    outgoing_bytes: Count = 0


class Report(msgspec.Struct, array_like=True, frozen=True):
    """`taken_us` tells it from all others: the same one counts once, however often it is sent."""

    taken_us: Count
    used: list[Used]
