"""Evaluation of PromQL expressions at all steps of a query.

The evaluator does no I/O: the caller supplies the samples of each selector.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import promql_parser as parser

from ringstack.services.telemetry.promql import (
    aggregation,
    binary_operators,
    functions,
    range_functions,
)
from ringstack.services.telemetry.promql.errors import QueryError
from ringstack.services.telemetry.promql.query import (
    SUBQUERY_STEP_MS,
    Selector,
    fixed_ms,
    milliseconds,
    selector_of,
)
from ringstack.services.telemetry.promql.range_functions import STALE_BITS, Samples, Windows
from ringstack.services.telemetry.promql.vector import (
    NAME,
    Floats,
    Labels,
    Times,
    VectorRow,
    merge_rows,
    without_name,
)

SUBQUERY_STEPS_MAX = 50_000
VALUES_MAX = 20_000_000  # Series times steps, totalled over all selectors of a query.

LoadedSamples = Mapping[Selector, Sequence[tuple[Labels, Samples]]]
Value = Floats | str | list[VectorRow]


class Query(NamedTuple):
    """The time range and lookback periods of a query, in milliseconds."""

    start_ms: int
    end_ms: int
    lookback_ms: int
    longer_ms: Mapping[str, int]

    def lookback_of(self, labels: Labels) -> int:
        """Return how far back an instant selector searches for a series' sample, in ms."""
        return self.longer_ms.get(labels.get(NAME, ""), self.lookback_ms)


class Evaluation:
    """The evaluation of one query over preloaded samples."""

    def __init__(self, query: Query, loaded: LoadedSamples) -> None:
        self._query = query
        self._samples = loaded
        self._values = 0

    async def value(self, node: Any, times: Times) -> Value:
        """Evaluate an expression at each time, returning a scalar, string or vector.

        Raises:
            QueryError: The expression is unsupported or exceeds a limit.
        """
        with np.errstate(all="ignore"):
            return await self._value(node, times)

    async def _value(self, node: Any, times: Times) -> Value:
        """Evaluate a node, then yield to the event loop.

        Every nested operation yields too, so a deep expression can be cancelled.
        """
        result = await self._evaluate_node(node, times)
        await asyncio.sleep(0)
        return result

    async def _evaluate_node(self, node: Any, times: Times) -> Value:
        if isinstance(node, parser.ParenExpr):
            return await self._value(node.expr, times)
        if isinstance(node, parser.NumberLiteral):
            return np.full(len(times), node.val)
        if isinstance(node, parser.StringLiteral):
            return str(node.val)
        if isinstance(node, parser.VectorSelector):
            return await self._latest(node, times)
        if isinstance(node, parser.UnaryExpr):
            return _negative(await self._value(node.expr, times))
        if isinstance(node, parser.BinaryExpr):
            return await self._binary(node, times)
        if isinstance(node, parser.AggregateExpr):
            return await self._aggregate(node, times)
        if isinstance(node, parser.Call):
            return await self._call(node, times)
        raise QueryError(f"{type(node).__name__} is not allowed at this position", "bad_data")

    async def rows(self, node: Any, times: Times) -> list[VectorRow]:
        """Evaluate an expression of type instant vector."""
        result = await self._value(node, times)
        assert isinstance(result, list), "the parser guarantees this type"
        return result

    async def number(self, node: Any, times: Times) -> Floats:
        """Evaluate an expression of type scalar."""
        result = await self._value(node, times)
        assert isinstance(result, np.ndarray), "the parser guarantees this type"
        return result

    def _count_values(self, values: int) -> None:
        """Add `values` to the query's running total, and raise QueryError above `VALUES_MAX`.

        The total never decreases, so it bounds memory even if the query frees no intermediate
        result.
        """
        self._values += values
        if self._values > VALUES_MAX:
            raise QueryError("the query has too many series and steps: narrow the query")

    def _shifted_times(self, node: Any, times: Times) -> Times:
        fixed = fixed_ms(node, self._query.start_ms, self._query.end_ms)
        shifted = times if fixed is None else np.full(len(times), fixed, np.int64)
        return shifted - milliseconds(node.offset)

    async def _latest(self, node: Any, times: Times, *, when: bool = False) -> list[VectorRow]:
        """Return the latest sample of each series within its lookback period.

        If `when` is true, return the sample's timestamp in seconds instead of its value.
        """
        shifted, result = self._shifted_times(node, times), []
        selected = self._samples.get(selector_of(node), ())
        self._count_values(len(selected) * len(times))
        for labels, samples in selected:
            await asyncio.sleep(0)
            if not len(samples.times):
                continue
            index = np.searchsorted(samples.times, shifted, side="right") - 1
            at = np.maximum(index, 0)
            values = samples.values[at]
            fresh = samples.times[at] >= shifted - self._query.lookback_of(labels)
            present = (index >= 0) & fresh & (values.view(np.int64) != STALE_BITS)
            if present.any():
                output = samples.times[at] / 1000 if when else values
                result.append(VectorRow(labels, output, present))
        return result

    async def ranges(self, node: Any, times: Times) -> list[tuple[Labels, Windows]]:
        """Return each series of a range expression with its window at each step."""
        while isinstance(node, parser.ParenExpr):
            node = node.expr
        length = milliseconds(node.range)
        if isinstance(node, parser.MatrixSelector):
            until = self._shifted_times(node.vector_selector, times)
            selected = self._samples.get(selector_of(node.vector_selector), ())
        else:
            until = self._shifted_times(node, times)
            selected = await self._subquery(node, until, length)
        self._count_values(len(selected) * len(times))
        result = []
        for labels, samples in selected:
            await asyncio.sleep(0)
            live_samples = range_functions.drop_stale_markers(samples)
            result.append((labels, range_functions.windows_of(live_samples, until, length, times)))
        return result

    async def _subquery(
        self, node: Any, until: Times, length_ms: int
    ) -> list[tuple[Labels, Samples]]:
        step = milliseconds(node.step) or SUBQUERY_STEP_MS
        # Round up to a multiple of the step.
        first = -((length_ms - int(until.min())) // step) * step
        last = int(until.max())
        if (last - first) // step >= SUBQUERY_STEPS_MAX:  # Check before allocating the steps.
            raise QueryError(f"a subquery can have at most {SUBQUERY_STEPS_MAX} steps")
        grid = np.arange(first, last + 1, step, dtype=np.int64)
        if not len(grid):
            return []
        rows = await self.rows(node.expr, grid)
        return [(row.labels, Samples(grid[row.present], row.values[row.present])) for row in rows]

    async def _binary(self, node: Any, times: Times) -> Value:
        operation = str(node.op)
        left, right = await self._value(node.lhs, times), await self._value(node.rhs, times)
        matching = _matching_of(node.modifier)
        if isinstance(left, list) and isinstance(right, list):
            if operation in binary_operators.SET_OPERATORS:
                return binary_operators.apply_set_operator(operation, left, right, matching)
            return binary_operators.apply_to_vectors(operation, left, right, matching)
        assert not isinstance(left, str)
        assert not isinstance(right, str)
        if isinstance(left, list):
            return binary_operators.apply_with_scalar(
                operation, left, np.asarray(right), first=False, return_bool=matching.return_bool
            )
        if isinstance(right, list):
            return binary_operators.apply_with_scalar(
                operation, right, left, first=True, return_bool=matching.return_bool
            )
        return binary_operators.apply_to_scalars(operation, left, right)

    async def _aggregate(self, node: Any, times: Times) -> list[VectorRow]:
        rows = await self.rows(node.expr, times)
        parameter = None if node.param is None else await self._value(node.param, times)
        assert not isinstance(parameter, list)
        modifier = node.modifier
        without = modifier is not None and modifier.type == parser.AggModifierType.Without
        labels = None if modifier is None else modifier.labels
        return aggregation.aggregate(str(node.op), rows, labels, parameter, without=without)

    async def _call(self, node: Any, times: Times) -> Value:
        name, arguments = node.func.name, list(node.args)
        if name in range_functions.FUNCTIONS:
            return await self._call_range_function(name, arguments, times)
        if name in {"absent", "absent_over_time"}:
            return await self._absent(name, arguments[0], times)
        if name == "timestamp" and isinstance(_strip_parens(arguments[0]), parser.VectorSelector):
            rows = await self._latest(_strip_parens(arguments[0]), times, when=True)
            return merge_rows(
                [row._replace(labels=without_name(row.labels)) for row in rows],
                functions.DUPLICATE_LABELS_ERROR,
            )
        argument_values = [await self._value(argument, times) for argument in arguments]
        return _call_function(name, argument_values, times)

    async def _call_range_function(
        self, name: str, arguments: list[Any], times: Times
    ) -> list[VectorRow]:
        numbers, ranges = [], []
        for argument in arguments:
            if isinstance(_strip_parens(argument), parser.MatrixSelector | parser.SubqueryExpr):
                ranges = await self.ranges(argument, times)
            else:
                numbers.append(await self.number(argument, times))
        result = []
        for labels, window in ranges:
            parts = []
            for part in range_functions.apply_in_slices(name, window, *numbers):
                parts.append(part)
                await asyncio.sleep(0)
            values, present = (np.concatenate(arrays) for arrays in zip(*parts, strict=True))
            if present.any():
                result_labels = labels if name == "last_over_time" else without_name(labels)
                result.append(VectorRow(result_labels, values, present))
        return merge_rows(result, functions.DUPLICATE_LABELS_ERROR)

    async def _absent(self, name: str, argument: Any, times: Times) -> list[VectorRow]:
        """Implement `absent` and `absent_over_time`.

        Return one series with the value 1 at each step where the argument has no sample. The labels
        come from the equality matchers of the argument's selector.
        """
        present = np.zeros(len(times), np.bool_)
        if name == "absent":
            for row in await self.rows(argument, times):
                present |= row.present
        else:
            for _, window in await self.ranges(argument, times):
                present |= window.end > window.start
        if present.all():
            return []
        return [VectorRow(_absent_labels(argument), np.ones(len(times)), ~present)]


def _call_function(name: str, arguments: list[Value], times: Times) -> Value:
    """Evaluate a function that depends only on its argument values and the step times."""
    seconds, steps = times / 1000, len(times)
    if name == "time":
        return seconds
    if name == "pi":
        return np.full(steps, np.pi)
    if name == "vector":
        return [VectorRow({}, np.asarray(arguments[0]), np.ones(steps, np.bool_))]
    if name in functions.CALENDAR and not arguments:
        return [VectorRow({}, functions.CALENDAR[name](seconds), np.ones(steps, np.bool_))]
    rows = next((argument for argument in arguments if isinstance(argument, list)), [])
    numbers = [argument for argument in arguments if isinstance(argument, np.ndarray)]
    texts = [argument for argument in arguments if isinstance(argument, str)]
    if name == "scalar":
        return functions.scalar_of(rows, steps)
    if name in {"sort", "sort_desc"}:
        return functions.sort_rows(rows, descending=name == "sort_desc")
    if name == "timestamp":
        return merge_rows(
            [VectorRow(without_name(row.labels), seconds, row.present) for row in rows],
            functions.DUPLICATE_LABELS_ERROR,
        )
    if name == "histogram_quantile":
        return functions.histogram_quantiles(numbers[0], rows)
    if name == "label_replace":
        label, template, source, text = texts
        return functions.label_replace(rows, label, template, source, text)
    if name == "label_join":
        return functions.label_join(rows, *texts)
    return functions.elementwise(name, rows, numbers)


def _strip_parens(node: Any) -> Any:
    while isinstance(node, parser.ParenExpr):
        node = node.expr
    return node


def _negative(value: Value) -> Value:
    if isinstance(value, list):
        return merge_rows(
            [VectorRow(without_name(row.labels), -row.values, row.present) for row in value],
            functions.DUPLICATE_LABELS_ERROR,
        )
    assert not isinstance(value, str)
    return -value


def _absent_labels(node: Any) -> Labels:
    """Return the labels that a selector constrains with a single equality matcher."""
    node = _strip_parens(node)
    if isinstance(node, parser.MatrixSelector):
        node = node.vector_selector
    if not isinstance(node, parser.VectorSelector):
        return {}
    selector = [matcher for matcher in selector_of(node) if matcher.label != NAME]
    count = {
        matcher.label: sum(other.label == matcher.label for other in selector)
        for matcher in selector
    }
    return {
        matcher.label: matcher.value
        for matcher in selector
        if matcher.operator == "=" and matcher.value and count[matcher.label] == 1
    }


def _matching_of(modifier: Any) -> binary_operators.Matching:
    if modifier is None:
        return binary_operators.Matching()
    sides = (
        (parser.VectorMatchCardinality.ManyToOne, "left"),
        (parser.VectorMatchCardinality.OneToMany, "right"),
    )
    clause = modifier.matching
    if modifier.fill_values.lhs is not None or modifier.fill_values.rhs is not None:
        raise QueryError("fill modifiers are not supported", "bad_data")
    return binary_operators.Matching(
        labels=frozenset(clause.labels if clause else ()),
        on=clause is not None and clause.type == parser.LabelModifierType.Include,
        many=next((side for kind, side in sides if kind == modifier.card), ""),
        included=tuple(modifier.group_labels or ()),
        return_bool=modifier.return_bool,
    )
