"""Alarm time constraints: evaluation windows with a cron start and a duration. Pure.

Time zones come from the system's tables, which are constant while a process runs.
"""

from __future__ import annotations

import datetime as dt
import zoneinfo
from collections.abc import Iterable
from functools import lru_cache

from cronsim import CronSim, CronSimError

from ringstack.services.telemetry.tables.alarm import TimeConstraint

DAY_S = 86_400
MIN_WINDOW_S = 59  # Cron has minute resolution, so a window is open for at least its first minute.


@lru_cache(maxsize=1000)
def schedule(text: str) -> CronSim:
    """Parse a five-field cron expression in the syntax of Debian's cron.

    Use only the parsed fields of the result. Its iterator searches up to 50 years for a match,
    which a hostile expression can force at every evaluation.

    Raises:
        ValueError: The expression is invalid, or names only dates that do not exist.
    """
    if len(text.split()) != 5 or len(text) > 255:
        raise ValueError("a cron expression must have five fields")
    try:
        return CronSim(text, dt.datetime.fromtimestamp(0, dt.UTC))
    except CronSimError as error:
        raise ValueError(str(error).lower()) from None


def zone(name: str) -> dt.tzinfo:
    """Return the named time zone, or UTC for "". Raises ValueError if unknown."""
    if not name:
        return dt.UTC
    try:
        return zoneinfo.ZoneInfo(name)
    except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
        raise ValueError(f"Timezone {name[:80]} is not valid") from None


def is_open(constraint: TimeConstraint, now_us: int) -> bool:
    """Return True if a constraint's window is open.

    The constraint has "start", "duration" (seconds) and "timezone".
    """
    try:
        allowed = schedule(constraint["start"])
    except ValueError:  # Earlier versions stored dates that do not exist, such as 31 February.
        return False
    time_zone = zone(constraint["timezone"])
    now = dt.datetime.fromtimestamp(now_us / 1e6, time_zone)
    duration_s = max(constraint["duration"], MIN_WINDOW_S + 1)
    today = now.toordinal()
    for day in map(dt.date.fromordinal, range(today, today - duration_s // DAY_S - 2, -1)):
        if day.month not in allowed.months or not allowed.match_day(day):
            continue
        start = _last_start(allowed, day, now)
        if start is not None:
            elapsed_s = (now - start).total_seconds()
            return elapsed_s <= constraint["duration"] or elapsed_s <= MIN_WINDOW_S
    return False


def _last_start(allowed: CronSim, day: dt.date, now: dt.datetime) -> dt.datetime | None:
    """Return the latest scheduled start on `day` that is not after `now`, or None.

    The result is in UTC, because a local time can occur twice when daylight saving time ends.
    """
    # Later local times are still in the future, unless the clock has just been set back.
    until = (24 if now.fold or day < now.date() else now.hour, now.minute)
    for hour in sorted(allowed.hours, reverse=True):
        for minute in sorted(allowed.minutes, reverse=True) if hour <= until[0] else ():
            if (hour, minute) > until:
                continue
            start = dt.datetime.combine(day, dt.time(hour, minute), now.tzinfo).astimezone(dt.UTC)
            if start <= now:
                return start
    return None


def any_open(constraints: Iterable[TimeConstraint], now_us: int) -> bool:
    """Return True if any window is open, or if there are no constraints."""
    windows = list(constraints)
    return not windows or any(is_open(window, now_us) for window in windows)
