"""Tests that template functions match Heat's results and have bounded output."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.definition import ResolvedTemplate, StackDefinition
from ringstack.services.orchestration.template.resolver import UNKNOWN
from ringstack.services.orchestration.template.yaql_client import YaqlEvaluator

CASES = json.loads(Path(__file__).with_name("functions.json").read_text())


def resolve(value: Any, version: str = "2018-08-31", **template: Any) -> Any:
    """Resolve a value in an otherwise empty template."""
    resolved_template = ResolvedTemplate(
        StackDefinition({"heat_template_version": version, **template}),
        {"OS::stack_name": "s"},
        evaluate=YaqlEvaluator(),
    )
    return resolved_template.value(value, "here")


@pytest.mark.parametrize("case", CASES, ids=lambda case: f"{case['version']} {case['value']}"[:60])
def test_function_result_matches_heat(case: dict[str, Any]) -> None:
    if "answer" in case:
        assert resolve(case["value"], case["version"]) == case["answer"]
    else:
        with pytest.raises(TemplateFault):
            resolve(case["value"], case["version"])


def test_exponential_expansion_is_rejected() -> None:
    """The cases are nested `repeat` and nested `str_replace` with long values."""
    tens = list(range(10))
    bomb: Any = "x"
    for level in range(9):
        bomb = {"repeat": {"for_each": {f"%{level}%": tens}, "template": bomb}}
    with pytest.raises(TemplateFault, match="too much"):
        resolve(bomb)
    long: Any = "a" * 1000
    for _ in range(5):
        long = {"str_replace": {"template": "b" * 1000, "params": {"b": long}}}
    with pytest.raises(TemplateFault, match="too much"):
        resolve(long)


def test_many_small_values_are_bounded_together() -> None:
    """The budget covers each function's work and the total for a template."""
    words = [f"w{number}" for number in range(3000)]
    calls: list[Any] = [
        {"filter": [words, words]},
        {"list_concat_unique": [words, words]},
        {"repeat": {"for_each": {"%a%": ["b" * 10_000] * 500}, "template": "%a%"}},
    ]
    for value in calls:
        with pytest.raises(TemplateFault, match="too much"):
            resolve(value, "2018-08-31")
    resolved_template = ResolvedTemplate(
        StackDefinition({"heat_template_version": "2018-08-31"}), {}
    )
    joined = {"list_join": ["", ["a" * 50_000]]}
    with pytest.raises(TemplateFault, match="too much"):
        [resolved_template.value(joined, "here") for _ in range(100)]


def test_values_of_uncreated_resources_are_unknown() -> None:
    resources = {"r": {"type": "OS::Heat::None"}}
    for value in (
        {"get_resource": "r"},
        {"str_replace": {"template": "x", "params": {"x": {"get_attr": ["r", "a"]}}}},
        {"list_join": [",", ["a", {"get_resource": "r"}]]},
        {"list_join": [",", [{"=": {"id": {"get_resource": "r"}}}]]},
        {"str_replace": {"template": "x", "params": {"x": [{"get_resource": "r"}]}}},
        {"repeat": {"for_each": {"x": [{"get_resource": "r"}]}, "template": "a x"}},
        {"make_url": {"query": {"id": {"get_resource": "r"}}}},
    ):
        assert resolve(value, resources=resources) is UNKNOWN
    with pytest.raises(TemplateFault, match="did you mean r"):
        resolve({"get_resource": "rr"}, resources=resources)


def test_if_selects_by_condition() -> None:
    conditions = {"yes": {"equals": ["a", "a"]}, "no": {"not": "yes"}, "loop": {"not": "loop"}}
    assert resolve({"if": ["yes", 1, 2]}, conditions=conditions) == 1
    assert resolve({"if": ["no", 1, 2]}, conditions=conditions) == 2
    assert resolve(["a", {"if": ["no", 1]}], conditions=conditions) == ["a"]
    assert resolve({"list_join": ["", ["a"], {"if": ["no", ["b"]]}]}, conditions=conditions) == "a"
    with pytest.raises(TemplateFault, match="refers to itself"):
        resolve({"if": ["loop", 1, 2]}, conditions=conditions)


def test_str_replace_handles_many_parameters() -> None:
    """Substituted text is never searched for other parameters."""
    names = {f"<{number}>": f"<{number + 1}>" for number in range(500)}
    text = " ".join(names)
    result = resolve({"str_replace": {"template": text, "params": names}})
    assert result == " ".join(names.values())


@pytest.mark.parametrize("number", [-1, 1])
def test_fn_select_rejects_out_of_range_index(number: int) -> None:
    template = {"Resources": {"One": {"Type": "OS::Heat::None"}}}
    pseudo_parameters = {"OS::stack_name": "s", "OS::stack_id": "i", "OS::project_id": "p"}
    resolved_template = ResolvedTemplate(
        StackDefinition(template), pseudo_parameters, evaluate=YaqlEvaluator()
    )
    with pytest.raises(TemplateFault, match="no value"):
        resolved_template.value({"Fn::Select": [number, ["a"]]}, "here")


@pytest.mark.parametrize(
    "expression",
    [
        {"map_replace": [{"a": 1}, {"keys": {"a": True}}]},
        {"repeat": {"for_each": {"%key%": [True]}, "template": {"%key%": 1}}},
    ],
)
def test_functions_cannot_produce_keys_that_json_cannot_encode(expression: Any) -> None:
    with pytest.raises(TemplateFault, match="a map key must be"):
        resolve(expression)
