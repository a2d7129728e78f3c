"""Parameters of queries: times, durations and what else Prometheus's API takes. Pure."""

from __future__ import annotations

import datetime as dt
import math
import re
from collections.abc import Mapping
from typing import NamedTuple

from meterd.promql.errors import BAD_DATA, QueryRefused

LOOKBACK_MS = 300_000
TIME_MS_MAX = 1 << 53
# as Prometheus's own client says "since ever" and "for ever"
ENDLESS_MS = {
    "-292273086-05-16T16:47:06Z": -TIME_MS_MAX,
    "292277025-08-18T07:12:54.999999999Z": TIME_MS_MAX,
}
DURATION = re.compile(
    r"(?:(\d+)y)?(?:(\d+)w)?(?:(\d+)d)?(?:(\d+)h)?(?:(\d+)m)?(?:(\d+)s)?(?:(\d+)ms)?"
)
UNITS_MS = (365 * 86_400_000, 7 * 86_400_000, 86_400_000, 3_600_000, 60_000, 1000, 1)


class Span(NamedTuple):
    """Which moments a query is about; `step_ms` is 0 for a single one."""

    start_ms: int
    end_ms: int
    step_ms: int


def _wrong(name: str, why: str) -> QueryRefused:
    return QueryRefused(f'invalid parameter "{name}": {why}', BAD_DATA)


def time_ms(name: str, text: str, *, is_bound: bool = False) -> int:
    """Seconds since 1970 UTC with fractions, or RFC 3339; a bound may be beyond all times. Raises QueryRefused."""
    if is_bound and text in ENDLESS_MS:
        return ENDLESS_MS[text]
    try:
        seconds = float(text)
    except ValueError:
        try:
            found = dt.datetime.fromisoformat(text)
        except ValueError:
            raise _wrong(name, f'cannot parse "{text[:80]}" to a valid timestamp') from None
        if found.tzinfo is None:
            raise _wrong(name, f'"{text[:80]}" has no time zone') from None
        seconds = found.timestamp()
    if not math.isfinite(seconds) or (abs(seconds * 1000) > TIME_MS_MAX and not is_bound):
        raise _wrong(name, f'"{text[:80]}" is no time')
    return round(max(-TIME_MS_MAX, min(seconds * 1000, TIME_MS_MAX)))


def duration_ms(name: str, text: str) -> int:
    """Seconds with fractions, or `1h30m`; more than nothing. Raises QueryRefused."""
    try:
        found = float(text) * 1000
    except ValueError:
        match = DURATION.fullmatch(text[:80])
        if match is None or not text:
            raise _wrong(name, f'cannot parse "{text[:80]}" to a valid duration') from None
        found = sum(
            int(count or 0) * unit for count, unit in zip(match.groups(), UNITS_MS, strict=True)
        )
    if not 1 <= found <= TIME_MS_MAX:
        text_ = (
            "zero or negative query resolution step widths are not accepted. Try a positive integer"
        )
        raise _wrong(name, text_)
    return round(found)


def moment(given: Mapping[str, str], now_ms: int) -> Span:
    """Of a query for one time, which is now if it does not say."""
    at = time_ms("time", given["time"]) if given.get("time") else now_ms
    return Span(at, at, 0)


def span(given: Mapping[str, str]) -> Span:
    """Of a query over a range. Raises QueryRefused."""
    for name in ("start", "end", "step"):
        if not given.get(name):
            raise _wrong(name, "it is missing")
    start, end = (time_ms(name, given[name]) for name in ("start", "end"))
    if end < start:
        raise _wrong("end", "end timestamp must not be before start time")
    return Span(start, end, duration_ms("step", given["step"]))


def times(given: Mapping[str, str]) -> dict[str, int]:
    """`start_ms` and `end_ms` of a question about series, as far as it names them. Raises QueryRefused."""
    return {
        f"{name}_ms": time_ms(name, given[name], is_bound=True)
        for name in ("start", "end")
        if given.get(name)
    }


def lookback_ms(given: Mapping[str, str]) -> int:
    """How old the newest sample of a series may be."""
    text = given.get("lookback_delta")
    return duration_ms("lookback_delta", text) if text else LOOKBACK_MS
