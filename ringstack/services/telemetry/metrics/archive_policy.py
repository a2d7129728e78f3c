"""Archive policies: a metric's granularities, timespans and aggregation methods. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Annotated, NamedTuple, NotRequired, TypedDict

from core.json_types import JsonObject
from ringstack.services.telemetry.metrics import validators
from ringstack.services.telemetry.metrics.times import SECOND_NS, format_timespan, seconds_of
from ringstack.services.telemetry.tables.metric import ArchivePolicyRow

SIMPLE = ("mean", "sum", "last", "max", "min", "std", "median", "first", "count")
PLAIN = frozenset({*SIMPLE, *(f"{number}pct" for number in range(1, 100))})
METHODS = PLAIN | {f"rate:{method}" for method in PLAIN}
CHOICES = METHODS | {"*"} | {f"{sign}{method}" for sign in "+-" for method in METHODS}
DEFAULT_METHODS = frozenset({"mean", "min", "max", "sum", "std", "count"})
SPANS_MAX = 20
SPAN_NS_MAX = 100 * 366 * 86_400 * SECOND_NS
FOREVER_S = SPAN_NS_MAX // SECOND_NS


class SpanBody(TypedDict):
    """One resolution as a client or an operator specifies it. Durations are in nanoseconds."""

    granularity: NotRequired[Annotated[int, validators.span]]
    points: NotRequired[Annotated[int, validators.integer(1)]]
    timespan: NotRequired[Annotated[int, validators.span]]


Definition = Annotated[
    list[SpanBody],
    validators.list_of(validators.typed_fields(SpanBody), min_items=1, max_items=SPANS_MAX),
]


class Span(NamedTuple):
    """One resolution: `points` values, one per `granularity` nanoseconds.

    If `points` is None, all values are retained.
    """

    granularity: int
    points: int | None

    @property
    def timespan(self) -> int | None:
        """Retention before the newest point in nanoseconds, or None if unlimited."""
        return None if self.points is None else self.granularity * self.points

    def render(self) -> JsonObject:
        """Return the API representation of the span."""
        timespan = self.timespan
        return {
            "granularity": format_timespan(self.granularity),
            "points": self.points,
            "timespan": None if timespan is None else format_timespan(timespan),
        }


def span_of(spec: SpanBody) -> Span:
    """Build a Span from two of granularity, points and timespan, or raise ValueError.

    The granularity alone is also enough.
    """
    granularity, points = spec.get("granularity"), spec.get("points")
    timespan = spec.get("timespan")
    if granularity is None:
        if points is None or timespan is None:
            raise ValueError("At least two of granularity/points/timespan must be provided")
        granularity = timespan // points
    elif points is not None and timespan is not None and timespan != granularity * points:
        raise ValueError("timespan ≠ granularity \N{MULTIPLICATION SIGN} points")
    if granularity <= 0:
        raise ValueError("Granularity should be > 0")
    if points is None and timespan is not None:
        points = timespan // granularity
        if points <= 0:
            raise ValueError("Calculated number of points is < 0")
    if max(granularity, granularity * (points or 0)) > SPAN_NS_MAX:
        raise ValueError("Timespan is longer than a hundred years")
    return Span(granularity, points)


def definition_of(specs: Iterable[SpanBody]) -> list[Span]:
    """Parse a policy's resolutions, or raise ValueError."""
    spans = [span_of(spec) for spec in specs]
    granularities: set[int] = set()
    for span in spans:
        if span.granularity in granularities:
            step = seconds_of(span.granularity)
            raise ValueError(f"More than one archive policy uses granularity `{step}'")
        granularities.add(span.granularity)
    return spans


def methods_of(method_specs: Iterable[str]) -> list[str]:
    """Resolve a policy's list of aggregation methods to sorted names.

    `*` selects all methods, `+x` adds method x and `-x` removes it. If every entry starts with `+`
    or `-`, the entries modify the default methods.
    """
    entries = set(method_specs)
    if "*" in entries:
        methods = set(METHODS)
    elif all(entry[0] in "+-" for entry in entries):
        methods = set(DEFAULT_METHODS)
    else:
        methods = {entry for entry in entries if entry[0] not in "+-"}
    methods -= {entry[1:] for entry in entries if entry[0] == "-"}
    methods |= {entry[1:] for entry in entries if entry[0] == "+"}
    return sorted(methods)


def spans_of(row: ArchivePolicyRow) -> list[Span]:
    """Return the resolutions of a policy row."""
    return [Span._make(pair) for pair in row["definition"]]


def retention_s(row: ArchivePolicyRow) -> int:
    """Return how many seconds of raw points an archive policy needs.

    Each resolution needs its timespan plus two steps, so that the steps at the edges are complete.
    The result is the largest of these, or `FOREVER_S` if a resolution is unlimited.
    """
    spans = spans_of(row)
    if any(span.points is None for span in spans):
        return FOREVER_S
    longest = max(span.granularity * ((span.points or 0) + 2) for span in spans)
    return min(FOREVER_S, -(-longest // SECOND_NS))


def render_policy(row: ArchivePolicyRow) -> JsonObject:
    """Return the API representation of an archive policy."""
    return {
        "name": row["name"],
        "back_window": row["back_window"],
        "definition": [span.render() for span in spans_of(row)],
        "aggregation_methods": row["aggregation_methods"],
    }


def check_same_granularities(row: ArchivePolicyRow, spans: Sequence[Span]) -> None:
    """Raise ValueError if the granularities of the new spans differ from those of the policy."""
    old, new = (sorted(span.granularity for span in each) for each in (spans_of(row), spans))
    if len(old) != len(new):
        raise ValueError("Cannot add or drop granularities")
    for before, after in zip(old, new, strict=True):
        if before != after:
            raise ValueError(f"{seconds_of(before)} granularity interval was changed")
