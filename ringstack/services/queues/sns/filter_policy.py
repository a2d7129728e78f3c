"""Subscription filter policies, on message attributes or on a JSON body. Pure.

The language and its limits are those of the Amazon SNS Developer Guide, "Applying a subscription
filter policy" and "Filter policy constraints". As in SNS, the key `a.b` is the same as the key `b`
in the object `a`, both in a policy and in a message.
"""

from __future__ import annotations

import ipaddress
import math
import operator
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from core.api.query_protocol import QueryFault
from ringstack.services.queues.engine.payload import Attribute
from ringstack.services.queues.sns.errors import invalid, parse_json

POLICY_BYTES_MAX = 256 * 1024
KEYS_MAX = 5
COMBINATIONS_MAX = 150
DEPTH_MAX = 32
WILDCARDS_MAX = 3
NUMBER_MAX = 10**9
NUMBER_DECIMALS = 5  # The accuracy of numeric matching.
STEPS_MAX = 2_000_000  # Per request, over all messages and subscriptions.
CHARS_PER_STEP = 128

Test = Callable[[Any], bool]
# The objects that may hold the members of one level, each with the prefix of their keys there.
Scope = list[tuple[dict[str, Any], str]]
_COMPARISONS = {
    "=": operator.eq,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
_TEXT_OPERATORS = ("prefix", "suffix", "equals-ignore-case", "wildcard")
_OPERATORS = {*_TEXT_OPERATORS, "anything-but", "numeric", "exists", "cidr"}


class Condition(NamedTuple):
    """The alternatives for one key: tests of a value, or the absence of any value."""

    tests: list[Test]
    matches_absent: bool


class Pattern(NamedTuple):
    """A parsed policy, or an object in it. All keys must match, and one of any alternatives."""

    conditions: dict[str, Condition]
    children: dict[str, Pattern]
    alternatives: list[Pattern]


class Budget:
    """The work that remains for evaluating the filter policies of one request."""

    def __init__(self) -> None:
        self._steps = STEPS_MAX

    def spend(self, steps: int) -> None:
        """Deduct steps, or raise QueryFault if the budget is exhausted."""
        self._steps -= steps
        if self._steps < 0:
            raise invalid(
                "Message Reason: The message has too many values for the topic's filter policies"
            )


def parse(text: str, *, on_body: bool) -> Pattern:
    """Parse a filter policy, or raise QueryFault. Only a policy on the body may be nested."""
    if len(text.encode()) > POLICY_BYTES_MAX:
        raise _invalid("Filter policy is too large")
    document = parse_json(text)
    if not isinstance(document, dict):
        raise _invalid("failed to parse JSON.")
    pattern = _pattern(document, 0, on_body=on_body)
    if _key_count(pattern) > KEYS_MAX:
        raise _invalid(f"Filter policy can not have more than {KEYS_MAX} keys")
    if _combinations(pattern, 1) > COMBINATIONS_MAX:
        raise _invalid("Filter policy is too complex")
    nested = Pattern({}, {}, [])
    _add_nested(nested, pattern, 0)
    return nested


def matches(pattern: Pattern, document: Any, budget: Budget) -> bool:
    """Return True if a decoded body, or the result of `attribute_values`, satisfies a policy.

    An empty document matches no policy, not even `"exists": false`.
    """
    if not isinstance(document, dict) or not document:
        return False
    return _matches(pattern, [(document, "")], budget)


def attribute_values(attributes: Mapping[str, Attribute]) -> dict[str, Any]:
    """Return the message attributes that a policy can test. Binary attributes are left out."""
    values: dict[str, Any] = {}
    for name, attribute in attributes.items():
        if attribute.data_type in {"String.Array", "Number.Array"}:
            values[name] = parse_json(attribute.value)
        elif attribute.data_type.startswith("Number"):
            values[name] = float(attribute.value)
        elif attribute.data_type.startswith("String"):
            values[name] = attribute.value.decode()
    return values


def _matches(pattern: Pattern, scope: Scope, budget: Budget) -> bool:
    budget.spend(1)
    for key, condition in pattern.conditions.items():
        if not _satisfies(condition, _members(scope, key, budget), budget):
            return False
    for key, child in pattern.children.items():
        values = _members(scope, key, budget)
        shared = [(holder, f"{prefix}{key}.") for holder, prefix in scope]
        shared += [(value, "") for value in values if isinstance(value, dict)]
        # The conditions on an array of objects must all hold in one element.
        arrays = [value for value in values if isinstance(value, list)]
        elements = [item for item in _items(arrays, budget) if isinstance(item, dict)]
        if not any(_matches(child, [*shared, (item, "")], budget) for item in elements or [{}]):
            return False
    alternatives = pattern.alternatives
    return not alternatives or any(_matches(option, scope, budget) for option in alternatives)


def _members(scope: Scope, key: str, budget: Budget) -> list[Any]:
    budget.spend(sum(1 + (len(prefix) + len(key)) // CHARS_PER_STEP for _, prefix in scope))
    return [holder[prefix + key] for holder, prefix in scope if prefix + key in holder]


def _satisfies(condition: Condition, value: Any, budget: Budget) -> bool:
    leaves = [item for item in _items(value, budget) if not isinstance(item, dict)]
    for leaf in leaves:
        length = len(leaf) if isinstance(leaf, str) else 0
        budget.spend(len(condition.tests) * (1 + length // CHARS_PER_STEP))
        rounded = _rounded(leaf)
        if any(test(rounded) for test in condition.tests):
            return True
    return condition.matches_absent and not leaves


def _items(value: Any, budget: Budget) -> Iterator[Any]:
    """Yield a value, or the elements of arrays at any depth."""
    pending = [value]
    while pending:
        item = pending.pop()
        if isinstance(item, list):
            budget.spend(len(item))
            pending += item
        else:
            yield item


def _pattern(document: dict[str, Any], depth: int, *, on_body: bool) -> Pattern:
    if depth > DEPTH_MAX:
        raise _invalid("Filter policy is too complex")
    if depth and not document:
        raise _invalid("Empty objects are not allowed")
    pattern = Pattern({}, {}, [])
    for key, value in document.items():
        if key == "$or" and _is_disjunction(value):
            options = (_pattern(option, depth + 1, on_body=on_body) for option in value)
            pattern.alternatives.extend(options)
        elif isinstance(value, list):
            pattern.conditions[key] = _condition(value)
        elif not isinstance(value, dict):
            raise _invalid(f'"{key[:256]}" must be an object or an array')
        elif on_body:
            pattern.children[key] = _pattern(value, depth + 1, on_body=on_body)
        else:
            raise invalid(
                "Filter policy scope MessageAttributes does not support nested filter policy"
            )
    return pattern


def _add_nested(target: Pattern, pattern: Pattern, depth: int) -> None:
    """Add a pattern to `target`, with a level for each part of a dotted key, up to DEPTH_MAX."""
    members: dict[str, Condition | Pattern] = {**pattern.conditions, **pattern.children}
    for key, value in members.items():
        *path, name = key.split(".", max(DEPTH_MAX - depth, 0))
        parent = target
        for part in path:
            parent = parent.children.setdefault(part, Pattern({}, {}, []))
        if isinstance(value, Condition):
            parent.conditions[name] = value
        else:
            child = parent.children.setdefault(name, Pattern({}, {}, []))
            _add_nested(child, value, depth + len(path) + 1)
    if pattern.alternatives:
        target.alternatives[:] = [Pattern({}, {}, []) for _ in pattern.alternatives]
        for nested, option in zip(target.alternatives, pattern.alternatives, strict=True):
            _add_nested(nested, option, depth + 1)


def _is_disjunction(value: Any) -> bool:
    return (
        isinstance(value, list)
        and len(value) > 1
        and all(isinstance(option, dict) and not option.keys() & _OPERATORS for option in value)
    )


def _key_count(pattern: Pattern) -> int:
    widest = max(map(_key_count, pattern.alternatives), default=0)
    return len(pattern.conditions) + sum(map(_key_count, pattern.children.values())) + widest


def _combinations(pattern: Pattern, level: int) -> int:
    factors = [level * (len(tests) + absent) for tests, absent in pattern.conditions.values()]
    factors += [_combinations(child, level + 1) for child in pattern.children.values()]
    options = sum(_combinations(option, level) for option in pattern.alternatives)
    return math.prod(factors) * (options or 1)


def _condition(rules: list[Any]) -> Condition:
    if not rules:
        raise _invalid("Empty arrays are not allowed")
    tests = [_test(rule) for rule in rules]
    return Condition([test for test in tests if test is not None], None in tests)


def _test(rule: Any) -> Test | None:
    """Return the test of one rule, or None for `"exists": false`."""
    if isinstance(rule, list):
        raise _invalid("Match value must be String, number, true, false, or null")
    if not isinstance(rule, dict):
        return _one_of([rule])
    if len(rule) != 1:
        raise _invalid("Only one key allowed in match expression")
    ((name, operand),) = rule.items()
    if name == "exists":
        if not isinstance(operand, bool):
            raise _invalid("exists match pattern must be either true or false.")
        return (lambda value: value not in {None, ""}) if operand else None
    if name in _TEXT_OPERATORS:
        return _text_test(name, operand)
    parsers = {"anything-but": _anything_but, "numeric": _numeric, "cidr": _cidr}
    if name not in parsers:
        raise _invalid(f"Unrecognized match type {name[:256]}")
    return parsers[name](operand)


def _one_of(literals: list[Any]) -> Test:
    # The flag separates true from 1, which Python considers equal.
    accepted = {(isinstance(literal, bool), _rounded(literal)) for literal in literals}
    return lambda value: (isinstance(value, bool), value) in accepted


def _text_test(name: str, operand: Any) -> Test:
    if not isinstance(operand, str):
        raise _invalid(f"{name} match pattern must be a string")
    if name == "equals-ignore-case":
        lowered = operand.lower()
        return lambda value: isinstance(value, str) and value.lower() == lowered
    parts = {"prefix": [operand, ""], "suffix": ["", operand]}.get(name) or operand.split("*")
    if len(parts) > WILDCARDS_MAX + 1:
        raise _invalid(f"A pattern can not have more than {WILDCARDS_MAX} wildcards")
    return lambda value: isinstance(value, str) and _matches_wildcard(parts, value)


def _matches_wildcard(parts: list[str], text: str) -> bool:
    """Return True if a text consists of the parts with any text between them. Never backtrack."""
    if len(parts) == 1:
        return text == parts[0]
    start, end = len(parts[0]), len(text) - len(parts[-1])
    if start > end or not text.startswith(parts[0]) or not text.endswith(parts[-1]):
        return False
    for part in parts[1:-1]:
        if (position := text.find(part, start, end)) < 0:
            return False
        start = position + len(part)
    return True


def _anything_but(operand: Any) -> Test:
    if isinstance(operand, dict):
        if len(operand) != 1 or next(iter(operand)) not in _TEXT_OPERATORS:
            raise _invalid(f"Unsupported anything-but pattern: {', '.join(operand)[:256]}")
        excluded = _text_test(*next(iter(operand.items())))
    else:
        literals = operand if isinstance(operand, list) else [operand]
        if not literals:
            raise _invalid("Empty arrays are not allowed")
        if not all(isinstance(literal, str) or _is_number(literal) for literal in literals):
            raise _invalid(
                "Inside anything but list, start|null|boolean is not supported."
                if literals is operand
                else "Value of anything-but must be an array or single string/number value."
            )
        excluded = _one_of(literals)
    return lambda value: not excluded(value)


def _numeric(operand: Any) -> Test:
    if not isinstance(operand, list) or not operand:
        raise _invalid("Value of numeric must be an array.")
    signs, bounds = operand[::2], [*map(_rounded, operand[1::2])]
    for position, sign in enumerate(signs):
        if not isinstance(sign, str) or sign not in _COMPARISONS:
            raise _invalid(f"Unrecognized numeric range operator: {str(sign)[:256]}")
        if position >= len(bounds) or not _is_number(bounds[position]):
            raise _invalid(f"Value of {'equals' if sign == '=' else sign} must be numeric")
        if abs(bounds[position]) > NUMBER_MAX:
            raise _invalid(f"Value must be between -{NUMBER_MAX} and {NUMBER_MAX}, inclusive")
    if len(signs) > 2 or (len(signs) == 2 and signs[0][0] != ">"):
        raise _invalid("Too many elements in numeric expression")
    if len(signs) == 2 and signs[1][0] != "<":
        raise _invalid(f"Bad numeric range operator: {signs[1]}")
    if len(signs) == 2 and bounds[0] >= bounds[1]:
        raise _invalid("Bottom must be less than top")
    limits = [(_COMPARISONS[sign], bound) for sign, bound in zip(signs, bounds, strict=True)]
    return lambda value: _is_number(value) and all(holds(value, bound) for holds, bound in limits)


def _cidr(operand: Any) -> Test:
    if not isinstance(operand, str) or operand.count("/") != 1:
        raise _invalid("Malformed CIDR, one '/' required")
    try:
        network = ipaddress.ip_network(operand, strict=False)
    except ValueError:
        raise _invalid(f"Nonstandard IP address: {operand[:256]}") from None

    def contains(value: Any) -> bool:
        try:
            return isinstance(value, str) and ipaddress.ip_address(value) in network
        except ValueError:
            return False

    return contains


def _rounded(value: Any) -> Any:
    return round(value, NUMBER_DECIMALS) if isinstance(value, float) else value


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _invalid(reason: str) -> QueryFault:
    return invalid(f"FilterPolicy: {reason}")
