"""Tests of the parsers for timestamps, timespans, filters and operations."""

from __future__ import annotations

from typing import Any

import pytest

from core.errors import Refused
from core.timestamps import format_with_offset
from ringstack.services.telemetry.metrics.archive_policy import methods_of, span_of
from ringstack.services.telemetry.metrics.filter_parser import parse_filter
from ringstack.services.telemetry.metrics.operations import parse_s_expression
from ringstack.services.telemetry.metrics.times import (
    SECOND_NS,
    format_timespan,
    parse_timespan,
    parse_timestamp,
)

NOW_NS = 1_600_000_000 * SECOND_NS


@pytest.mark.parametrize(
    ("given", "seconds"),
    [
        *((1425652437, 1425652437), ("1425652437.5", 1425652437.5), ("2015-03-06", 1425600000)),
        *(("2015-03-06T14:33", 1425652380), ("2015-03-06 14:33:57Z", 1425652437)),
        *(("2015-03-06T14:33:57+01:00", 1425648837), ("now", 1_600_000_000)),
        *(("-5 minutes", 1_600_000_000 - 300), ("1 hour", 1_600_003_600)),
    ],
)
def test_timestamps_are_parsed(given: Any, seconds: float) -> None:
    assert parse_timestamp(given, NOW_NS) == int(seconds * SECOND_NS)


@pytest.mark.parametrize(
    "given",
    [None, True, [], "", "soon", "nan", "1e99", -1, "1915-01-01", "2015-13-01", "2151-01-01"],
)
def test_invalid_timestamps_are_rejected(given: Any) -> None:
    with pytest.raises(ValueError, match=r"\w+"):
        parse_timestamp(given, NOW_NS)


@pytest.mark.parametrize(
    ("given", "seconds"),
    [
        *(
            (60, 60),
            ("0.5", 0.5),
            ("5 minutes", 300),
            ("1d12h", 129_600),
            ("1 week, 2 days", 777_600),
        ),
        *(("0:05:00", 300), ("2:30", 150), ("30 days, 1:00:00", 2_595_600)),
    ],
)
def test_timespans_are_parsed(given: Any, seconds: float) -> None:
    assert parse_timespan(given) == int(seconds * SECOND_NS)


@pytest.mark.parametrize("given", [0, -1, "", "5 shenanigans", "1h x", "9" * 99, None, "inf"])
def test_invalid_timespans_are_rejected(given: Any) -> None:
    with pytest.raises(ValueError, match=r"\w+"):
        parse_timespan(given)


def test_times_are_formatted_as_in_gnocchi() -> None:
    assert format_with_offset(1388714522_000_000) == "2014-01-03T02:02:02+00:00"
    assert format_timespan(2_592_300 * SECOND_NS) == "30 days, 0:05:00"


@pytest.mark.parametrize(
    ("line", "tree"),
    [
        ("a = 'x'", {"=": {"a": "x"}}),
        ('a=1 and not b like "%x"', {"and": [{"=": {"a": 1.0}}, {"not": {"like": {"b": "%x"}}}]}),
        (
            "a >= -2.5 or b = null and c != true",
            {"or": [{">=": {"a": -2.5}}, {"and": [{"=": {"b": None}}, {"!=": {"c": True}}]}]},
        ),
        (
            "(a=1 or b=2) and id in [x, 'y z']",
            {"and": [{"or": [{"=": {"a": 1.0}}, {"=": {"b": 2.0}}]}, {"in": {"id": ["x", "y z"]}}]},
        ),
    ],
)
def test_filters_are_parsed(line: str, tree: Any) -> None:
    assert parse_filter(line) == tree


@pytest.mark.parametrize(
    "line",
    ["", "a", "a =", "= 1", "a == 1", "a=1 and", "(a=1", "a=1)", "a in [1", "a = 'x", "(" * 99],
)
def test_invalid_filters_are_rejected(line: str) -> None:
    with pytest.raises(Refused, match="Invalid filter"):
        parse_filter(line)


def test_operation_strings_are_parsed_into_nested_lists() -> None:
    text = "(+ 1 (metric ('cpu util' mean) (b max)))"
    assert parse_s_expression(text) == ["+", "1", ["metric", ["cpu util", "mean"], ["b", "max"]]]


def test_two_of_granularity_points_and_timespan_define_a_span() -> None:
    assert span_of({"granularity": 60, "timespan": 3600}) == (60, 60)
    assert span_of({"points": 60, "timespan": 3600}) == (60, 60)
    assert span_of({"granularity": 60}).timespan is None
    with pytest.raises(ValueError, match="timespan"):
        span_of({"granularity": 60, "points": 2, "timespan": 3600})


def test_default_aggregation_methods_can_be_added_to_and_removed() -> None:
    assert methods_of(["+median", "-mean"]) == ["count", "max", "median", "min", "std", "sum"]
    assert len(methods_of(["*", "-rate:mean"])) == 215
