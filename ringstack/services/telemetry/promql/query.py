"""PromQL parsing, and analysis of the series and time ranges that a query needs. Pure.

`selector_ranges` works without reading any data. The API process then resolves each selector
against the series of the caller's project.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import timedelta
from typing import Any, NamedTuple

import promql_parser as parser

from core.linear_regex import COST_US_MAX, TOO_COMPLEX, cost_us
from ringstack.services.telemetry.promql.errors import QueryError
from ringstack.services.telemetry.promql.pattern import compile_pattern
from ringstack.services.telemetry.promql.vector import NAME

QUERY_CHARS_MAX = 16_384
DEPTH_MAX = 50  # Maximum nesting of parentheses.
# Maximum number of operators. The parser recurses for each one, and a stack overflow kills the
# process.
OPERATORS_MAX = 1000
LEVELS_MAX = 100  # Maximum nesting of expressions.
TIME_MS_MAX = 1 << 53
# For all regular expressions of a query. At worst, each byte of a label runs every instruction.
INSTRUCTIONS_MAX = 10_000
# A string or a comment. Matching a string without an end keeps the time linear.
STRING_OR_COMMENT = re.compile(
    r"""("(?:[^\\"]|\\.)*"?|'(?:[^\\']|\\.)*'?|`[^`]*`?|\#[^\r\n]*)""", re.DOTALL
)
OPERATOR = re.compile(r"[-+*/%^<>=!~]|\b(?:and|or|unless|atan2)\b", re.IGNORECASE)
SUBQUERY_STEP_MS = 60_000  # Default subquery step, as in Prometheus.
MATCH_OPERATORS = (  # A list of pairs, because the operators are not hashable.
    (parser.MatchOp.Equal, "="),
    (parser.MatchOp.NotEqual, "!="),
    (parser.MatchOp.Re, "=~"),
    (parser.MatchOp.NotRe, "!~"),
)


# The parser supports `holt_winters` only under its newer name.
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
    """A selector and the time range that it needs, in milliseconds, inclusive."""

    selector: Selector
    first_ms: int
    last_ms: int


def parse_query(text: str) -> Any:
    """Parse a query and return its syntax tree.

    Raises:
        QueryError: The query is malformed or exceeds a size, depth or time limit.
    """
    if len(text) > QUERY_CHARS_MAX:
        raise QueryError(f"a query can have at most {QUERY_CHARS_MAX} characters", "bad_data")
    text = _with_encoded_patterns(text)
    stripped = STRING_OR_COMMENT.sub('""', text)  # Ignore parentheses and operators in strings.
    if _depth(stripped) > DEPTH_MAX:
        raise QueryError(f"a query can have at most {DEPTH_MAX} levels of nesting", "bad_data")
    if sum(1 for _ in OPERATOR.finditer(stripped)) > OPERATORS_MAX:
        raise QueryError(f"a query can have at most {OPERATORS_MAX} operator symbols", "bad_data")
    root = _parse(text)
    _check_limits(root)
    return root


def _parse(text: str) -> Any:
    try:
        return parser.parse(text)
    except ValueError as error:
        raise QueryError(f'invalid parameter "query": {error}', "bad_data") from None


def _with_encoded_patterns(text: str) -> str:
    """Remove a query's comments, and encode the regular expressions of its matchers in hexadecimal.

    The parser compiles each of them with its own engine, which can hold the interpreter lock for a
    minute. An encoded pattern is a plain word. It ends with `|` if the original matches the empty
    string, because the parser rejects a selector that has only such matchers.
    """
    parts, follows_tilde = STRING_OR_COMMENT.split(text), False
    spent_us = instructions = 0
    for position, part in enumerate(parts):
        if position % 2 == 0:
            follows_tilde = part.rstrip().endswith("~") if part.strip() else follows_tilde
        elif part.startswith("#"):
            parts[position] = " "
        else:
            value = _parse(part).val  # This also rejects a string without an end.
            if follows_tilde:
                spent_us += cost_us(value)
                pattern = compile_pattern(value)
                instructions += pattern.programsize
                if spent_us > COST_US_MAX or instructions > INSTRUCTIONS_MAX:
                    raise QueryError(f"invalid regular expression: {TOO_COMPLEX}", "bad_data")
                parts[position] = f'"{value.encode().hex()}{"|" if pattern.match("") else ""}"'
    return "".join(parts)


def _depth(text: str) -> int:
    """Return the maximum nesting of parentheses, which the parser does not limit."""
    deepest = depth = 0
    for char in text:
        depth += (char == "(") - (char == ")")
        deepest = max(deepest, depth)
    return deepest


def _check_limits(root: Any) -> None:
    """Raise QueryError if the tree is too deep or has an out-of-range time."""
    level = [root]
    for _ in range(LEVELS_MAX):
        for node in level:
            try:
                is_out_of_range = any(abs(time_ms) > TIME_MS_MAX for time_ms in _spans(node))
            # Raised when converting the parser's numbers.
            except (ValueError, OverflowError):
                is_out_of_range = True
            # The parser can report some out-of-range values only by panicking.
            except BaseException as error:
                if type(error).__name__ != "PanicException":
                    raise
                is_out_of_range = True
            if is_out_of_range:
                raise QueryError("a time or a duration is out of range", "bad_data")
        level = [child for node in level for child in children(node)]
        if not level:
            return
    raise QueryError(f"a query can have at most {LEVELS_MAX} levels of nesting", "bad_data")


def _spans(node: Any) -> Iterator[int]:
    """Yield the times and durations of a node in milliseconds, excluding children."""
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
    """Convert a duration to milliseconds, treating None as 0."""
    return 0 if delta is None else round(delta.total_seconds() * 1000)


def selector_of(node: Any) -> Selector:
    """Return the matchers of a vector selector.

    Raises:
        QueryError: The selector uses `or` between matchers.
    """
    if node.matchers.or_matchers:
        raise QueryError("`or` between matchers is not supported", "bad_data")
    matchers = [_decoded_matcher(matcher) for matcher in node.matchers.matchers]
    return ((Matcher(NAME, "=", node.name),) if node.name else ()) + tuple(matchers)


def _decoded_matcher(matcher: Any) -> Matcher:
    sign = next(sign for match_op, sign in MATCH_OPERATORS if match_op == matcher.op)
    if sign.endswith("~"):
        return Matcher(matcher.name, sign, bytes.fromhex(matcher.value.rstrip("|")).decode())
    return Matcher(matcher.name, sign, matcher.value)


def fixed_ms(node: Any, start_ms: int, end_ms: int) -> int | None:
    """Return the time of a node's `@` modifier in milliseconds, or None if absent."""
    if node.at is None:
        return None
    if node.at.type == parser.AtModifierType.Start:
        return start_ms
    if node.at.type == parser.AtModifierType.End:
        return end_ms
    at_s: float = node.at.at.timestamp()
    return round(at_s * 1000)


def children(node: Any) -> list[Any]:
    """Return the direct subexpressions of a node."""
    if isinstance(node, parser.Call):
        return list(node.args)
    if isinstance(node, parser.BinaryExpr):
        return [node.lhs, node.rhs]
    if isinstance(node, parser.AggregateExpr):
        return [node.expr] if node.param is None else [node.expr, node.param]
    if isinstance(node, parser.ParenExpr | parser.UnaryExpr | parser.SubqueryExpr):
        return [node.expr]
    return []


def selector_ranges(
    root: Any, start_ms: int, end_ms: int, lookback_ms: int
) -> Iterator[SelectorRange]:
    """Yield the selectors and time ranges needed to evaluate a query over a range."""

    def walk(node: Any, first: int, last: int) -> Iterator[SelectorRange]:
        if isinstance(node, parser.MatrixSelector):
            first, last = shift(node.vector_selector, first, last)
            yield SelectorRange(
                selector_of(node.vector_selector), first - milliseconds(node.range), last
            )
            return
        if isinstance(node, parser.VectorSelector):
            first, last = shift(node, first, last)
            yield SelectorRange(selector_of(node), first - lookback_ms, last)
            return
        if isinstance(node, parser.SubqueryExpr):
            first, last = shift(node, first, last)
            first -= milliseconds(node.range)
        for child in children(node):
            yield from walk(child, first, last)

    def shift(node: Any, first: int, last: int) -> tuple[int, int]:
        fixed, offset = fixed_ms(node, start_ms, end_ms), milliseconds(node.offset)
        return (first - offset, last - offset) if fixed is None else (fixed - offset,) * 2

    yield from walk(root, start_ms, end_ms)


def is_range(node: Any) -> bool:
    """Return True if the expression is a range vector, such as `x[5m]`.

    Only an instant query may return a range vector.
    """
    while isinstance(node, parser.ParenExpr):
        node = node.expr
    return isinstance(node, parser.MatrixSelector | parser.SubqueryExpr)
