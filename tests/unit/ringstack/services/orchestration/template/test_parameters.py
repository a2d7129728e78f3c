"""Tests for parameter types and constraints, including bounded matching time."""

from __future__ import annotations

import contextlib
from typing import Any

import pytest

from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.definition import ResolvedTemplate, StackDefinition
from ringstack.services.orchestration.template.environment import Environment
from ringstack.services.orchestration.template.languages import parse_template
from ringstack.services.orchestration.template.parameters import check_declarations, convert_value
from tests.support.plugins.cost_limit import CostLimit

HOT = {"heat_template_version": "2018-08-31"}


@pytest.mark.parametrize(
    ("schema", "given", "found"),
    [
        ({"type": "string"}, 5, "5"),
        ({"type": "number"}, "5", 5),
        ({"type": "number"}, "1.5", 1.5),
        ({"type": "boolean"}, "Yes", True),
        ({"type": "comma_delimited_list"}, "a, b", ["a", "b"]),
        ({"type": "json"}, '{"a": 1}', {"a": 1}),
        ({"type": "json"}, "", ""),
        ({"type": "json"}, "5", 5),
        ({"type": "string", "constraints": [{"allowed_values": [True, False]}]}, "true", "true"),
        ({"type": "number", "constraints": [{"range": {"min": "1", "max": "5"}}]}, 3, 3),
        (
            {"type": "string", "constraints": [{"allowed_pattern": r"[\u4e00-\u9fa5]+\Z"}]},
            "丁",
            "丁",
        ),
        (
            {"type": "string", "constraints": [{"allowed_pattern": "[a-z]+(-[0-9]{1,3})?"}]},
            "ab-12",
            "ab-12",
        ),
    ],
)
def test_values_are_converted_to_their_types(
    schema: dict[str, Any], given: Any, found: Any
) -> None:
    assert convert_value(schema, given, "p") == found


@pytest.mark.parametrize(
    ("constraint", "given"),
    [
        ({"allowed_values": ["a", "b"]}, "c"),
        ({"length": {"min": 2}}, "c"),
        ({"allowed_values": [str(number) for number in range(100_000)]}, "c"),
        ({"allowed_pattern": "[a-z]+"}, "C"),
        ({"allowed_pattern": "(?=a)b"}, "b"),
        ({"allowed_pattern": "a(?=b)b"}, "ab"),
        ({"allowed_pattern": "(" * 50}, "b"),
    ],
)
def test_values_violating_constraints_are_rejected(constraint: dict[str, Any], given: str) -> None:
    with pytest.raises(TemplateFault):
        convert_value({"type": "string", "constraints": [constraint]}, given, "p")


@pytest.mark.parametrize(
    ("kind", "constraint", "value"),
    [
        ("number", {}, "x7"),
        ("boolean", {}, "x7"),
        ("string", {"allowed_pattern": "[a-z]+"}, "x7"),
        ("string", {"length": {"min": 9}}, "x" * 7),
        ("comma_delimited_list", {"allowed_values": ["a"]}, "a,x7"),
        ("number", {"range": {"max": 5}}, 7),
        ("number", {"modulo": {"step": 2, "offset": 0}}, 7),
    ],
)
def test_error_quotes_a_value_unless_it_is_hidden(kind: str, constraint: Any, value: Any) -> None:
    for is_hidden in (False, True):
        schema = {"type": kind, "hidden": is_hidden, "constraints": [constraint]}
        with pytest.raises(TemplateFault) as caught:
            convert_value(schema, value, "p")
        assert ("7" in caught.value.message) != is_hidden


def test_unknown_constraint_is_rejected_by_name() -> None:
    """A template author must not rely on a constraint that is ignored."""
    schema = {"type": "string", "constraints": [{"allowed_value": ["a"]}]}
    raw = {"heat_template_version": "2018-08-31", "parameters": {"p": schema}}
    with pytest.raises(TemplateFault, match="did you mean allowed_values"):
        check_declarations(parse_template(raw))


PASSWORD_PATTERN = r"(?=^.{6,255}$)((?=.*\d)(?=.*[A-Z])|(?=.*\d)(?=.*[^A-Za-z0-9]))(?!.*[ (])^.*"


@pytest.mark.parametrize(
    ("pattern", "given", "is_fit"),
    [
        (PASSWORD_PATTERN, "Passw0rd", True),
        (PASSWORD_PATTERN, "passw0rd!", True),
        (PASSWORD_PATTERN, "passw0rd", False),
        (PASSWORD_PATTERN, "Passw0rd (", False),
        (PASSWORD_PATTERN, "P0", False),
        (r"(?:(?=a)(?=.*b))?.*", "c", False),  # Unsupported, and therefore rejected.
        (r"(?=[)(|]).*|x", "x", True),
        (r"(?=[)(|]).*|x", "y", False),
        (r"[a-z]+(?=[.-][a-z])*\.[a-z]+", "cloud.local", True),
    ],
)
def test_patterns_support_leading_lookahead(pattern: str, given: str, is_fit: bool) -> None:
    """Password patterns commonly use lookahead."""
    schema = {"type": "string", "constraints": [{"allowed_pattern": pattern}]}
    with contextlib.nullcontext() if is_fit else pytest.raises(TemplateFault):
        assert convert_value(schema, given, "p") == given


BACKTRACKING_PATTERNS = (
    "(a+)+$",
    "(a|aa)+",
    "(a*)*b",
    "a{1,500}a{1,500}b",
    "(?=(a+)+$)" * 49,
    "(?=" * 160,
)


@pytest.mark.parametrize("pattern", [*BACKTRACKING_PATTERNS, "(" * 240 + "(?=a)" + ")" * 240])
def test_pattern_matching_has_bounded_cost(pattern: str, cost: CostLimit) -> None:
    """These patterns backtrack catastrophically in other engines."""
    with cost.at_most(calls=100_000, cpu_s=2):
        schema = {"type": "string", "constraints": [{"allowed_pattern": pattern}]}
        with pytest.raises(TemplateFault):
            convert_value(schema, "a" * 50_000 + "c", "p")


@pytest.mark.parametrize("given", ["inf", "-inf", "nan", "1e999"])
def test_numbers_must_be_finite(given: str) -> None:
    """JSON cannot store infinity or NaN."""
    with pytest.raises(TemplateFault):
        convert_value({"type": "number"}, given, "p")


def constrained_template(kind: str, constraint: Any) -> dict[str, Any]:
    """Return a template with one constrained parameter that has no value."""
    return {**HOT, "parameters": {"p": {"type": kind, "constraints": [constraint]}}}


@pytest.mark.parametrize(
    ("kind", "constraint"),
    [
        ("string", {"description": "of nothing"}),
        ("string", {"range": {"min": 1}}),
        ("string", {"modulo": {"step": 2, "offset": 1}}),
        ("number", {"length": {"min": 1}}),
        ("number", {"allowed_pattern": "1+"}),
        ("comma_delimited_list", {"allowed_pattern": "a+"}),
        ("json", {"allowed_values": ["a"]}),
        ("string", {"allowed_values": "abc"}),
        ("string", {"allowed_pattern": 5}),
        ("string", {"length": {}}),
        ("string", {"length": {"min": 1, "most": 3}}),
        ("string", {"length": {"min": 1.5}}),
        ("number", {"range": {"min": "few"}}),
        ("number", {"modulo": {"step": 2}}),
        ("number", {"modulo": {"step": 0, "offset": 0}}),
        ("number", {"modulo": {"step": 2, "offset": 2}}),
        ("number", {"modulo": {"step": 2, "offset": -1}}),
    ],
)
def test_invalid_constraint_is_rejected_without_a_value(kind: str, constraint: Any) -> None:
    with pytest.raises(TemplateFault, match=r"parameters\.p"):
        check_declarations(parse_template(constrained_template(kind, constraint)))


@pytest.mark.parametrize(
    "groups",
    [
        {"parameters": ["p"]},
        ["p"],
        [{"label": "empty"}],
        [{"parameters": "p"}],
        [{"parameters": ["q"]}],
        [{"parameters": ["p"]}, {"parameters": ["p"]}],
    ],
)
def test_parameter_groups_must_list_known_parameters_once(groups: Any) -> None:
    with pytest.raises(TemplateFault, match="parameter_groups"):
        parse_template({**HOT, "parameters": {"p": {"type": "string"}}, "parameter_groups": groups})


@pytest.mark.parametrize(
    ("schema", "good", "bad"),
    [
        ({"Type": "Number", "MinValue": 0.5}, 0.5, 0.25),
        ({"Type": "CommaDelimitedList", "AllowedPattern": "[a-z]+"}, "ab, c", "ab, 1"),
    ],
)
def test_cfn_constraints_keep_fractions_and_apply_to_list_items(
    schema: Any, good: Any, bad: Any
) -> None:
    raw = {"Parameters": {"P": schema}, "Resources": {"One": {"Type": "OS::Heat::None"}}}
    template = parse_template(raw)
    check_declarations(template)
    convert_value(template.parameters["P"], good, "P")
    with pytest.raises(TemplateFault):
        convert_value(template.parameters["P"], bad, "P")


def test_empty_default_of_a_number_means_no_value() -> None:
    """As in Heat, the template is valid but a stack must supply a value."""
    raw = {**HOT, "parameters": {"n": {"type": "number", "default": ""}}}
    assert ResolvedTemplate(StackDefinition(raw, Environment({"n": 1})), {}).parameters == {"n": 1}
    with pytest.raises(TemplateFault, match="was not provided"):
        ResolvedTemplate(StackDefinition(raw), {})
