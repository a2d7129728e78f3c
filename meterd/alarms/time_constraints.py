"""Alarm time constraints: evaluation windows with a cron start and a duration. Pure.

Time zones come from the system's tables, which are constant while a process runs.
"""

from __future__ import annotations

import calendar
import datetime as dt
import zoneinfo
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import NamedTuple

from meterd.tables.alarm import TimeConstraint

DAY_S = 86_400
MIN_WINDOW_S = 59  # Cron has minute resolution, so a window is open for at least its first minute.
MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
DAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")
FIELDS: tuple[tuple[int, int, tuple[str, ...]], ...] = (
    (0, 59, ()),
    (0, 23, ()),
    (1, 31, ()),
    (1, 12, MONTHS),
    (0, 7, DAYS),
)


class Schedule(NamedTuple):
    """Values allowed by the five fields of a cron expression.

    `either` is True if both date and weekday are restricted, so that matching one is enough.
    """

    minutes: frozenset[int]
    hours: frozenset[int]
    dates: frozenset[int]
    months: frozenset[int]
    weekdays: frozenset[int]  # Sunday is 0.
    either: bool

    def days(self, last: dt.date, count: int) -> Iterator[dt.date]:
        """Yield the scheduled days among the `count` days up to `last`, latest first."""
        first = last - dt.timedelta(days=count - 1)
        dates = range(1, 32) if self.either else self.dates
        for month in range(last.year * 12 + last.month - 1, first.year * 12 + first.month - 2, -1):
            if month % 12 + 1 not in self.months:
                continue
            length = calendar.monthrange(month // 12, month % 12 + 1)[1]
            for date in sorted(dates, reverse=True):
                if date > length:
                    continue
                day = dt.date(month // 12, month % 12 + 1, date)
                if first <= day <= last and self._matches_day(day):
                    yield day

    def _matches_day(self, day: dt.date) -> bool:
        by_date, by_weekday = day.day in self.dates, day.isoweekday() % 7 in self.weekdays
        return by_date or by_weekday if self.either else by_date and by_weekday


@lru_cache(maxsize=1000)
def schedule(text: str) -> Schedule:
    """Parse a five-field cron expression, or raise ValueError.

    Lists, ranges, steps and English names are supported.
    """
    fields = text.lower().split()
    if len(fields) != len(FIELDS) or len(text) > 255:
        raise ValueError("a cron expression must have five fields")
    minutes, hours, dates, months, days = (
        _parse_field(field, *bounds) for field, bounds in zip(fields, FIELDS, strict=True)
    )
    either = not fields[2].startswith("*") and not fields[4].startswith("*")
    return Schedule(minutes, hours, dates, months, frozenset(day % 7 for day in days), either)


def _parse_field(field: str, minimum: int, maximum: int, names: tuple[str, ...]) -> frozenset[int]:
    values: set[int] = set()
    for part in field.split(","):
        span, stepped, step = part.partition("/")
        first, ranged, last = span.partition("-")
        if span == "*":
            begin, end = minimum, maximum
        else:
            begin = _parse_number(first, minimum, names)
            end = _parse_number(last, minimum, names) if ranged else maximum if stepped else begin
        stride = _parse_number(step, 1, ()) if stepped else 1
        if not minimum <= begin <= end <= maximum or stride < 1:
            raise ValueError(f"{part} is not between {minimum} and {maximum}")
        values.update(range(begin, end + 1, stride))
    return frozenset(values)


def _parse_number(text: str, minimum: int, names: tuple[str, ...]) -> int:
    if text in names:
        return names.index(text) + minimum
    if not text.isascii() or not text.isdigit() or len(text) > 4:
        raise ValueError(f"{text} is not a number")
    return int(text)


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
    time_zone, allowed = zone(constraint["timezone"]), schedule(constraint["start"])
    now = dt.datetime.fromtimestamp(now_us / 1e6, time_zone)
    duration_s = max(constraint["duration"], MIN_WINDOW_S + 1)
    for day in allowed.days(now.date(), duration_s // DAY_S + 2):
        start = _last_start(allowed, day, now)
        if start is not None:
            elapsed_s = (now - start).total_seconds()
            return elapsed_s <= constraint["duration"] or elapsed_s <= MIN_WINDOW_S
    return False


def _last_start(allowed: Schedule, day: dt.date, now: dt.datetime) -> dt.datetime | None:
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
