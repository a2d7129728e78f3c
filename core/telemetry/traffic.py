"""Incremental traffic reports that object store proxies send to the API. Pure."""

from __future__ import annotations

from typing import Annotated

import msgspec

BUCKETS_MAX = 5000  # Per report.
ENTRIES_MAX = 25_000  # Entries per report, including project totals.
NAME_BYTES_MAX = 256  # Limit on a bucket name.
REPORT_BYTES_MAX = 8 << 20  # Upper bound on a report within the limits above.
Count = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]


class BucketTraffic(msgspec.Struct, array_like=True):
    """Traffic of one bucket, or of the whole project if `bucket` is empty."""

    project_id: str
    bucket: str
    requests: Count = 0
    incoming_bytes: Count = 0
    outgoing_bytes: Count = 0


class Report(msgspec.Struct, array_like=True, frozen=True):
    """One traffic report. `taken_us` identifies it, so a resent report is counted only once."""

    taken_us: Count
    used: list[BucketTraffic]
