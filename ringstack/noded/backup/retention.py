"""Archive names, and the choice of the archives that a destination deletes. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from datetime import UTC, datetime

from core.timestamps import parse_time

NAME = re.compile(r"ringstack-[0-9A-Za-z]{1,12}-(?P<day>[0-9]{8})T[0-9]{6}Z\.tar\.gz\.age")
NEWEST_KEPT = 5  # Kept in addition to the daily archives.


def name_prefix(installation_id: str) -> str:
    """Return the start of the names of a cloud's archives, so that clouds can share a target."""
    return f"ringstack-{installation_id[:12]}-"


def archive_name(installation_id: str, created_us: int) -> str:
    """Return an archive's name. The names of one cloud sort by creation time."""
    created = datetime.fromtimestamp(created_us // 1_000_000, UTC)
    return f"{name_prefix(installation_id)}{created:%Y%m%dT%H%M%SZ}.tar.gz.age"


def created_us_of(name: str) -> int | None:
    """Return the creation time in a name that matches `NAME`, or None if it is no valid time."""
    return parse_time(name.rpartition("-")[2].partition(".")[0])


def expired_names(names: Iterable[str], keep_days: int, latest: str) -> list[str]:
    """Return the archives to delete after the archive `latest` was stored.

    The last archive of each day is kept, for the last `keep_days` days that have an archive. An
    outage or a clock step therefore never expires all archives. Names after `latest` are kept and
    not counted, so that names with a false date cannot displace real archives.
    """
    matches = [
        match for name in sorted(names) if name <= latest and (match := NAME.fullmatch(name))
    ]
    last_by_day = {match["day"]: match[0] for match in matches}
    daily = list(last_by_day.values())[-keep_days:]
    return [match[0] for match in matches[:-NEWEST_KEPT] if match[0] not in daily]
