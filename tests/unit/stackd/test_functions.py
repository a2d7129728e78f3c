"""Functions of templates: the same answers as Heat's own code gave, and none that grows without end."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from stackd.fault import TemplateFault
from stackd.template.definition import ResolvedTemplate, StackDefinition
from stackd.template.functions import UNKNOWN
from stackd.template.yaql_client import Expressions

CASES = json.loads(Path(__file__).with_name("functions.json").read_text())


def resolved(value: Any, version: str = "2018-08-31", **template: Any) -> Any:
    """A value in a template without anything else."""
    design = ResolvedTemplate(
        StackDefinition({"heat_template_version": version, **template}),
        {"OS::stack_name": "s"},
        evaluate=Expressions(),
    )
    return design.value(value, "here")


@pytest.mark.parametrize("case", CASES, ids=lambda case: f"{case['version']} {case['value']}"[:60])
def test_it_is_what_heat_makes_of_it(case: dict[str, Any]) -> None:
    if "answer" in case:
        assert resolved(case["value"], case["version"]) == case["answer"]
    else:
        with pytest.raises(TemplateFault):
            resolved(case["value"], case["version"])


def test_little_does_not_become_much() -> None:
    """`repeat` in `repeat`, and text that is replaced by longer text."""
    tens = list(range(10))
    bomb: Any = "x"
    for level in range(9):
        bomb = {"repeat": {"for_each": {f"%{level}%": tens}, "template": bomb}}
    with pytest.raises(TemplateFault, match="too much"):
        resolved(bomb)
    long: Any = "a" * 1000
    for _ in range(5):
        long = {"str_replace": {"template": "b" * 1000, "params": {"b": long}}}
    with pytest.raises(TemplateFault, match="too much"):
        resolved(long)


def test_many_small_values_are_bounded_together() -> None:
    """What one function makes of texts and lists counts, and so does what all of a template make."""
    words = [f"w{number}" for number in range(3000)]
    texts: list[Any] = [
        {"filter": [words, words]},
        {"list_concat_unique": [words, words]},
        {"repeat": {"for_each": {"%a%": ["b" * 10_000] * 500}, "template": "%a%"}},
    ]
    for value in texts:
        with pytest.raises(TemplateFault, match="too much"):
            resolved(value, "2018-08-31")
    design = ResolvedTemplate(StackDefinition({"heat_template_version": "2018-08-31"}), {})
    joined = {"list_join": ["", ["a" * 50_000]]}
    with pytest.raises(TemplateFault, match="too much"):
        [design.value(joined, "here") for _ in range(100)]


def test_what_a_resource_will_tell_is_known_later() -> None:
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
        assert resolved(value, resources=resources) is UNKNOWN
    with pytest.raises(TemplateFault, match="did you mean r"):
        resolved({"get_resource": "rr"}, resources=resources)


def test_conditions_choose() -> None:
    conditions = {"yes": {"equals": ["a", "a"]}, "no": {"not": "yes"}, "loop": {"not": "loop"}}
    assert resolved({"if": ["yes", 1, 2]}, conditions=conditions) == 1
    assert resolved({"if": ["no", 1, 2]}, conditions=conditions) == 2
    assert resolved(["a", {"if": ["no", 1]}], conditions=conditions) == ["a"]
    assert resolved({"list_join": ["", ["a"], {"if": ["no", ["b"]]}]}, conditions=conditions) == "a"
    with pytest.raises(TemplateFault, match="asks for itself"):
        resolved({"if": ["loop", 1, 2]}, conditions=conditions)


def test_many_names_are_replaced_in_one_text() -> None:
    """However many there are: none of them is looked for in what has taken another's place."""
    names = {f"<{number}>": f"<{number + 1}>" for number in range(500)}
    text = " ".join(names)
    found = resolved({"str_replace": {"template": text, "params": names}})
    assert found == " ".join(names.values())


@pytest.mark.parametrize("number", [-1, 1])
def test_amazons_language_selects_nothing_beyond_a_list(number: int) -> None:
    template = {"Resources": {"One": {"Type": "OS::Heat::None"}}}
    facts = {"OS::stack_name": "s", "OS::stack_id": "i", "OS::project_id": "p"}
    design = ResolvedTemplate(StackDefinition(template), facts, evaluate=Expressions())
    with pytest.raises(TemplateFault, match="no value"):
        design.value({"Fn::Select": [number, ["a"]]}, "here")
