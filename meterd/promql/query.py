"""A query as it is asked, and which series and times it needs. Pure.

`needs` answers before anything is read: the API process finds the series of each selector among those of the caller's project.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import timedelta
from typing import Any, NamedTuple

import promql_parser as parser

from meterd.promql.errors import QueryRefused
from meterd.promql.vector import NAME

QUERY_CHARS_MAX = 16_384
DEPTH_MAX = 50  # of parentheses
SIGNS_MAX = 1000  # of operators: the parser goes one level deeper for each, and a process whose stack is full is gone
LEVELS_MAX = 100  # of expressions within each other
TIME_MS_MAX = 1 << 53
TEXT = re.compile(r"""\"(?:[^\\"]|\\.)*\"|'(?:[^\\']|\\.)*'|`[^`]*`|\#[^\n]*""", re.DOTALL)
OPERATOR = re.compile(r"[-+*/%^<>=!~]|\b(?:and|or|unless|atan2)\b", re.IGNORECASE)
SUBQUERY_STEP_MS = 60_000  # where none is given, as in Prometheus
SIGNS = (  # they cannot be keys
    (parser.MatchOp.Equal, "="),
    (parser.MatchOp.NotEqual, "!="),
    (parser.MatchOp.Re, "=~"),
    (parser.MatchOp.NotRe, "!~"),
)


# which the parser has under its newer name alone
parser.register_extra_functions(
    [
        parser.Function(
            "holt_winters",
            [parser.ValueType.Matrix, parser.ValueType.Scalar, parser.ValueType.Scalar],
            parser.ValueType.Vector,
        )
    ]
)


class Matcher(NamedTuple):
    """A condition on a label: `=`, `!=`, `=~` or `!~`."""

    label: str
    operator: str
    value: str


Selector = tuple[Matcher, ...]


class SelectorRange(NamedTuple):
    """Series that a selector matches, between two times (ms, both included)."""

    selector: Selector
    first_ms: int
    last_ms: int


def parsed(text: str) -> Any:
    """The expression. Raises QueryRefused."""
    if len(text) > QUERY_CHARS_MAX:
        raise QueryRefused(f"a query has at most {QUERY_CHARS_MAX} characters", "bad_data")
    signs = TEXT.sub('""', text)  # what stands in texts and comments is no sign of anything
    if _depth(signs) > DEPTH_MAX:
        raise QueryRefused(f"a query has at most {DEPTH_MAX} levels", "bad_data")
    if sum(1 for _ in OPERATOR.finditer(signs)) > SIGNS_MAX:
        raise QueryRefused(f"a query has at most {SIGNS_MAX} signs of operators", "bad_data")
    try:
        root = parser.parse(text)
    except ValueError as error:
        raise QueryRefused(f'invalid parameter "query": {error}', "bad_data") from None
    _check(root)
    return root


def _depth(text: str) -> int:
    """How deep parentheses go, at most; the parser itself has no limit."""
    deepest = depth = 0
    for char in text:
        depth += (char == "(") - (char == ")")
        deepest = max(deepest, depth)
    return deepest


def _check(root: Any) -> None:
    """Raises QueryRefused for an expression that is too deep to be worked out, or has times that nothing can have."""
    level = [root]
    for _ in range(LEVELS_MAX):
        for node in level:
            try:
                is_far = any(abs(one) > TIME_MS_MAX for one in _spans(node))
            except (ValueError, OverflowError):  # of the parser's own numbers
                is_far = True
            except BaseException as error:  # the parser's, too: it has no other way to say it
                if type(error).__name__ != "PanicException":
                    raise
                is_far = True
            if is_far:
                raise QueryRefused("a time or a duration is out of range", "bad_data")
        level = [child for node in level for child in children(node)]
        if not level:
            return
    raise QueryRefused(f"a query has at most {LEVELS_MAX} levels", "bad_data")


def _spans(node: Any) -> Iterator[int]:
    """All times and durations of a node itself, in ms."""
    if isinstance(node, parser.MatrixSelector | parser.SubqueryExpr):
        yield milliseconds(node.range)
    if isinstance(node, parser.MatrixSelector):
        node = node.vector_selector
    if isinstance(node, parser.SubqueryExpr):
        yield milliseconds(node.step)
    if isinstance(node, parser.VectorSelector | parser.SubqueryExpr):
        yield milliseconds(node.offset)
        yield fixed_ms(node, 0, 0) or 0


def milliseconds(delta: timedelta | None) -> int:
    """A duration; none is 0."""
    return 0 if delta is None else round(delta.total_seconds() * 1000)


def selector_of(node: Any) -> Selector:
    """What a vector selector asks for. Raises QueryRefused."""
    if node.matchers.or_matchers:
        raise QueryRefused("`or` between matchers is not built", "bad_data")
    found = [Matcher(one.name, _sign(one.op), one.value) for one in node.matchers.matchers]
    return ((Matcher(NAME, "=", node.name),) if node.name else ()) + tuple(found)


def _sign(operator: Any) -> str:
    return next(sign for known, sign in SIGNS if known == operator)


def fixed_ms(node: Any, start_ms: int, end_ms: int) -> int | None:
    """The time that `@` names, if the expression has one."""
    if node.at is None:
        return None
    if node.at.type == parser.AtModifierType.Start:
        return start_ms
    if node.at.type == parser.AtModifierType.End:
        return end_ms
    at_s: float = node.at.at.timestamp()
    return round(at_s * 1000)


def children(node: Any) -> list[Any]:
    """The expressions that one is made of."""
    if isinstance(node, parser.Call):
        return list(node.args)
    if isinstance(node, parser.BinaryExpr):
        return [node.lhs, node.rhs]
    if isinstance(node, parser.AggregateExpr):
        return [node.expr] if node.param is None else [node.expr, node.param]
    if isinstance(node, parser.ParenExpr | parser.UnaryExpr | parser.SubqueryExpr):
        return [node.expr]
    return []


def needs(root: Any, start_ms: int, end_ms: int, lookback_ms: int) -> Iterator[SelectorRange]:
    """What has to be read for an expression at all steps between two times."""

    def walk(node: Any, first: int, last: int) -> Iterator[SelectorRange]:
        if isinstance(node, parser.MatrixSelector):
            first, last = moved(node.vector_selector, first, last)
            yield SelectorRange(
                selector_of(node.vector_selector), first - milliseconds(node.range), last
            )
            return
        if isinstance(node, parser.VectorSelector):
            first, last = moved(node, first, last)
            yield SelectorRange(selector_of(node), first - lookback_ms, last)
            return
        if isinstance(node, parser.SubqueryExpr):
            first, last = moved(node, first, last)
            first -= milliseconds(node.range)
        for child in children(node):
            yield from walk(child, first, last)

    def moved(node: Any, first: int, last: int) -> tuple[int, int]:
        fixed, offset = fixed_ms(node, start_ms, end_ms), milliseconds(node.offset)
        return (first - offset, last - offset) if fixed is None else (fixed - offset,) * 2

    yield from walk(root, start_ms, end_ms)


def is_range(node: Any) -> bool:
    """Whether an expression is all samples of a time (`x[5m]`), which only a query for one moment may be."""
    while isinstance(node, parser.ParenExpr):
        node = node.expr
    return isinstance(node, parser.MatrixSelector | parser.SubqueryExpr)
