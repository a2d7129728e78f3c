"""Evaluation of operation trees across metrics. Pure.

An example is `["aggregate", "mean", ["metric", ["cpu", "max"], ["disk", "max"]]]`. Operations work
on a grid whose rows are timestamps and whose columns are metrics. A number in the tree is a
constant.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from core.errors import Refused
from ringstack.services.telemetry.aggregates.buckets import METHODS, RATE, Step, aggregate_series
from ringstack.services.telemetry.points import Series

SECOND_NS = 1e9
ROLLING_VALUES_MAX = 5_000_000  # Total values in all rolling windows, which numpy copies.
Numbers = NDArray[Any]


class Unaggregable(Refused):
    """Error for metrics that cannot be combined. The message gives the reason."""

    def __init__(self, reason: str) -> None:
        super().__init__("Unaggregable", reason)


class Grid(NamedTuple):
    """Values of several metrics at shared timestamps, as `values[time, metric]`.

    Missing values are NaN. `joined` is True once the columns no longer correspond to single
    metrics.
    """

    step: Step
    times: NDArray[np.int64]
    values: Numbers
    joined: bool = False


Node = Grid | float
Keys = Sequence[Sequence[str]]  # Metric name and aggregation method of each column.

CROSS_METRIC_METHODS: Mapping[str, Callable[..., Any]] = {
    "mean": np.nanmean,
    "median": np.nanmedian,
    "std": np.nanstd,
    "min": np.nanmin,
    "max": np.nanmax,
    "sum": np.nansum,
    "var": np.nanvar,
    "count": lambda values, axis: np.count_nonzero(~np.isnan(values), axis=axis),
}
BINARY: Mapping[str, Callable[[Any, Any], Any]] = {
    **dict.fromkeys(("=", "==", "eq"), np.equal),
    **dict.fromkeys(("!=", "≠", "ne"), np.not_equal),
    **dict.fromkeys(("<", "lt"), np.less),
    **dict.fromkeys((">", "gt"), np.greater),
    **dict.fromkeys(("<=", "≤", "le"), np.less_equal),
    **dict.fromkeys((">=", "≥", "ge"), np.greater_equal),
    **dict.fromkeys(("%", "mod"), np.mod),
    **dict.fromkeys(("+", "add"), np.add),
    **dict.fromkeys(("-", "sub"), np.subtract),
    **dict.fromkeys(("*", "\N{MULTIPLICATION SIGN}", "mul"), np.multiply),
    **dict.fromkeys(("/", "÷", "div"), np.true_divide),
    **dict.fromkeys(("**", "^", "pow"), np.power),
    "clip_min": np.maximum,
    "clip_max": np.minimum,
    "max": np.fmax,
}
UNARY: Mapping[str, Callable[[Any], Any]] = {
    **dict.fromkeys(("abs", "absolute"), np.absolute),
    **dict.fromkeys(("neg", "negative"), np.negative),
    "cos": np.cos,
    "sin": np.sin,
    "tan": np.tan,
    "floor": np.floor,
    "ceil": np.ceil,
}


def evaluate(
    tree: Any, grid: Grid, keys: Keys, check_cancelled: Callable[[], None] = lambda: None
) -> Grid:
    """Evaluate a validated operation tree on a grid, or raise Unaggregable.

    The cancellation check `check_cancelled` is called before each operation.
    """
    with np.errstate(all="ignore"), warnings.catch_warnings():
        warnings.simplefilter("ignore", RuntimeWarning)  # The mean of no values is NaN.
        try:
            result = _evaluate_node(tree, grid, keys, check_cancelled)
        except TypeError:  # Comparisons produce booleans, which numpy cannot subtract.
            raise Unaggregable(
                "Comparison results cannot be used as numbers in arithmetic"
            ) from None
    return _require_grid(result)


def _require_grid(node: Node) -> Grid:
    if not isinstance(node, Grid):
        raise Unaggregable("A number is not a series of measures")
    return node


def _evaluate_node(tree: Any, grid: Grid, keys: Keys, check_cancelled: Callable[[], None]) -> Node:
    if isinstance(tree, (int, float)):
        return float(tree)
    name, *rest = tree
    if name == "metric":
        selected_keys = rest if isinstance(rest[0], list) else [rest]
        columns = [at for at, key in enumerate(keys) if list(key) in selected_keys]
        return grid._replace(values=grid.values[:, columns])
    if name in {"aggregate", "rolling", "resample"}:
        method, *arguments, inner = rest
        operand_grid = _require_grid(_evaluate_node(inner, grid, keys, check_cancelled))
        check_cancelled()
        if name == "aggregate":
            return _aggregate_columns(method, operand_grid)
        return (_rolling if name == "rolling" else _resample)(method, arguments[0], operand_grid)
    nodes = [_evaluate_node(operand, grid, keys, check_cancelled) for operand in rest]
    check_cancelled()
    if name == "clip":
        return _clip(nodes)
    if name in BINARY:
        return _apply_binary(BINARY[name], nodes, rest)
    operand_grid = _require_grid(nodes[0])
    if name in UNARY:
        return operand_grid._replace(values=UNARY[name](operand_grid.values))
    return _rate_of_change(operand_grid, per_second=name == "rateofchangesec")


def _apply_method(name: str, values: Numbers, axis: int) -> Numbers:
    result = np.asarray(
        CROSS_METRIC_METHODS[name.removeprefix(RATE)](values, axis=axis), np.float64
    )
    return np.diff(result) if name.startswith(RATE) else result


def _aggregate_columns(method: str, grid: Grid) -> Grid:
    """Aggregate all columns into one."""
    if grid.values.shape[1] == 0:
        raise Unaggregable("There is nothing to aggregate")
    values = _apply_method(method, grid.values, 1)
    times = grid.times[1:] if method.startswith(RATE) else grid.times
    return Grid(grid.step, times, values.reshape(-1, 1), joined=True)


def _rolling(method: str, window: int, grid: Grid) -> Grid:
    """Aggregate each column over a rolling window of `window` points."""
    if window > len(grid.times):
        length = len(grid.times)
        message = f"Rolling window '{window}' is greater than serie length '{length}'"
        raise Unaggregable(message)
    if window * grid.values.size > ROLLING_VALUES_MAX:
        raise Unaggregable("The rolling window is too large for this number of measures")
    values = _apply_method(method, sliding_window_view(grid.values.T, window, axis=1), -1)
    times = grid.times[window - 1 + method.startswith(RATE) :]
    return grid._replace(times=times, values=values.T)


def _resample(method: str, step: int, grid: Grid) -> Grid:
    """Resample each column to a different step."""
    if not grid.values.shape[1]:
        return grid
    base_method = method.removeprefix(RATE)
    if base_method not in METHODS:
        raise Unaggregable(f"'{method}' cannot resample")
    columns = [
        aggregate_series(Series(grid.times, column.astype(np.float64)), step, method)
        for column in grid.values.T
    ]
    values = np.array([series.values for series in columns]).T
    return grid._replace(step=step, times=columns[0].timestamps, values=values)


def _rate_of_change(grid: Grid, *, per_second: bool) -> Grid:
    """Return the differences between adjacent points.

    With `per_second`, the first timestamp is kept and has the value NaN.
    """
    if not per_second:
        return grid._replace(times=grid.times[1:], values=np.diff(grid.values, axis=0))
    if not len(grid.times):
        return grid
    changes = np.diff(grid.values.astype(np.float64), axis=0)
    seconds = np.diff(grid.times) / SECOND_NS
    nan_row = np.full((1, grid.values.shape[1]), np.nan)
    return grid._replace(values=np.concatenate((nan_row, changes / seconds.reshape(-1, 1))))


def _values(node: Node) -> Any:
    return node.values if isinstance(node, Grid) else node


def _apply_binary(
    operator: Callable[[Any, Any], Any], nodes: Sequence[Node], operands: Sequence[Any]
) -> Node:
    grids = [node for node in nodes if isinstance(node, Grid)]
    if len(grids) == 2:
        _check_aligned(grids, operands)
    try:
        values = operator(*(_values(node) for node in nodes))
    except ValueError:
        raise Unaggregable("Cannot combine series with different numbers of metrics") from None
    if not grids:
        return float(values)
    joined = len(grids) == 2 or any(grid.joined for grid in grids)
    return grids[0]._replace(values=values, joined=joined)


def _check_aligned(grids: Sequence[Grid], operands: Sequence[Any]) -> None:
    first = grids[0]
    for other in grids[1:]:
        if first.step != other.step or not np.array_equal(first.times, other.times):
            operands_text = " <> ".join(str(operand)[:200] for operand in operands)
            reason = f"Can't compute timeseries with different granularity {operands_text}"
            raise Unaggregable(reason)


def _clip(nodes: Sequence[Node]) -> Node:
    """Clip the first node to a minimum (second node) and optional maximum (third)."""
    lower_clipped = _apply_binary(np.maximum, nodes[:2], nodes[:2])
    return (
        lower_clipped
        if len(nodes) < 3
        else _apply_binary(np.minimum, [lower_clipped, nodes[2]], nodes)
    )
