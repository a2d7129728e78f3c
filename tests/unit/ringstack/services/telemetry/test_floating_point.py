"""Tests that PromQL matches Prometheus on constant, huge and non-finite values.

The cases also include terms that cancel.
"""

from __future__ import annotations

from math import inf, nan

import numpy as np
import pytest

from ringstack.services.telemetry.promql import range_functions
from ringstack.services.telemetry.promql.aggregation import aggregate
from ringstack.services.telemetry.promql.vector import VectorRow

CASES = [
    ("sum", [0.1] * 10, 1.0),
    ("sum", [1, 1e100, 1, -1e100], 2.0),
    ("sum", [1.5e308, 1.5e308], inf),
    ("sum", [inf, -inf], nan),
    ("avg", [0.1] * 3, 0.1),
    ("avg", [1.5e308, 1.5e308], 1.5e308),
    ("avg", [1.5e308, 1.5e308, -1.5e308, -1.5e308], 0.0),
    ("avg", [1, 1e100, 1, -1e100], 0.5),
    ("avg", [inf, 1], inf),
    ("avg", [inf, -inf], nan),
    ("avg", [nan, 1], nan),
    ("stddev", [0.1] * 3, 0.0),
    ("stddev", [1.5e308] * 3, 0.0),
    ("stdvar", [1e15 + 1, 1e15 + 3], 1.0),
    ("stdvar", [inf, 1], nan),
    ("max", [nan, 1], 1.0),
    ("min", [nan, nan], nan),
    ("quantile", [nan, nan], nan),
    ("quantile", [nan, 1], nan),
    ("quantile", [2, nan, 1], 1.0),
]


def rows_of(values: list[float]) -> list[VectorRow]:
    return [
        VectorRow({"index": str(index)}, np.array([value], float), np.array([True]))
        for index, value in enumerate(values)
    ]


def over_last(function: str, values: list[float], count: int) -> float:
    """Return `function` of the last `count` values, which are one second apart."""
    samples = range_functions.Samples(np.arange(len(values)) * 1000, np.array(values, float))
    end = samples.times[-1:]
    window = range_functions.windows_of(samples, end, (count - 1) * 1000, end)
    arguments = [np.array([0.5])] if function == "quantile_over_time" else []
    with np.errstate(all="ignore"):
        ((result, _),) = range_functions.apply_in_slices(function, window, *arguments)
    return float(result[0])


@pytest.mark.parametrize(("operator", "values", "expected"), CASES)
def test_aggregation_and_range_function(
    operator: str, values: list[float], expected: float
) -> None:
    absent = VectorRow({}, np.array([7.0]), np.array([False]))
    with np.errstate(all="ignore"):
        (row,) = aggregate(
            operator, [absent, *rows_of(values)], None, np.array([0.5]), without=False
        )
    np.testing.assert_equal(row.values[0], expected)
    result = over_last(f"{operator}_over_time", [nan, *values], len(values))
    np.testing.assert_equal(result, expected)


@pytest.mark.parametrize(("operator", "value"), [("topk", -inf), ("bottomk", inf)])
def test_nan_ranks_behind_infinity(operator: str, value: float) -> None:
    (row,) = aggregate(operator, rows_of([nan, value]), None, np.array([1.0]), without=False)
    assert row.values[0] == value


@pytest.mark.parametrize("earlier", [1e100, inf])
def test_counter_reset_outside_the_window_has_no_effect(earlier: float) -> None:
    assert over_last("increase", [earlier, 5, 6, 1], 3) == 2
