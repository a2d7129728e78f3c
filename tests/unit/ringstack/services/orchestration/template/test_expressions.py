"""Tests that `yaql` expressions work and cannot block or escape the process."""

from __future__ import annotations

import sys
from typing import Any

import pytest

from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.yaql_client import PROCESS, YaqlEvaluator
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    template_of,
)


def yaql(expression: str, data: Any = None) -> dict[str, Any]:
    """Return a `yaql` function call."""
    return {"yaql": {"expression": expression, "data": data}}


def test_expressions_in_properties_conditions_and_outputs(harness: OrchestrationHarness) -> None:
    """Unresolved data works too, and this process never imports the yaql library."""
    reference = {"get_attr": ["a", "output"]}
    template = template_of(
        {"both": yaql("$.data.select($.toUpper())", [reference, {"get_attr": ["b", "output"]}])},
        a=heat_test_resource(value="x"),
        b=heat_test_resource(value=yaql("$.data.one * 2", {"one": reference})),
        c=heat_test_resource() | {"condition": yaql("$.data.max() > 3", [1, 3])},
    )
    harness.create(template)
    assert harness.outputs() == {"both": ["X", "XX"]}
    assert harness.resources().keys() == {"a", "b"}
    assert "yaql" not in sys.modules


def test_invalid_expression_is_rejected_before_its_data_exists(
    harness: OrchestrationHarness,
) -> None:
    template = template_of(
        a=heat_test_resource(), b=heat_test_resource(value=yaql("$.data.(", {"get_resource": "a"}))
    )
    reply = harness.stack("POST", "/validate", {"template": template})
    assert "resources.b.properties.value.yaql: Bad expression" in reply.body["error"]["message"]


@pytest.mark.parametrize(
    "expression",
    [
        "range(1000).toList()",
        "'a' * 1000000000",
        "shiftBitsLeft(1, 80000000000)",
        "$.data.__class__",
        "now().tzinfo",
        "'{0.__class__}'.format($.data)",
        "call('__import__', ['os'], {})",
        "float('inf')",
    ],
)
def test_oversized_results_and_python_internals_are_rejected(expression: str) -> None:
    with pytest.raises(TemplateFault, match="Bad expression"):
        YaqlEvaluator()(expression, "text", "here")


@pytest.mark.parametrize(
    "expression",
    [
        "('a' * 60 + '!').matches('(a+)+$')",
        "pow(9, 99999999) > 1",
        "range(99).select(range(99).select(range(99).select(range(99).sum()).sum()).sum()).sum()",
    ],
)
def test_expression_time_budget_is_enforced(expression: str) -> None:
    """The budget covers all expressions of a template, and the next gets a new one."""
    evaluator = YaqlEvaluator(0.1)
    for text in (expression, "1"):
        with pytest.raises(TemplateFault, match="timed out"):
            evaluator(text, {}, "here")
    assert YaqlEvaluator()("1 + 1", {}, "here") == 2


def test_dead_yaql_process_is_restarted() -> None:
    assert YaqlEvaluator()("datetime('2020-02-03').year", {}, "here") == 2020
    assert PROCESS._child is not None
    PROCESS._child.kill()
    assert YaqlEvaluator()("$.data.len()", "é" * 2000, "here") == 2000


def test_set_order_is_the_same_in_every_process() -> None:
    """Otherwise a no-op update would replace resources that depend on set order."""
    results = []
    for _ in range(2):
        PROCESS.close()
        results.append(YaqlEvaluator()("$.data.toSet().toList()", list("abcdefghijklmnop"), "here"))
    assert results[0] == results[1]


def test_string_escapes_are_supported() -> None:
    """A lone surrogate is rejected, because it cannot be stored or displayed."""
    assert YaqlEvaluator()(r"'a\n\u00e9\N{BULLET}'", {}, "here") == "a\né•"
    with pytest.raises(TemplateFault, match="surrogates"):
        YaqlEvaluator()(r"'\ud800'", {}, "here")


@pytest.mark.parametrize(("kind", "value"), [("string", "sekrit"), ("json", {"a": ["sekrit"]})])
def test_expression_error_does_not_reveal_hidden_values(
    harness: OrchestrationHarness, kind: str, value: Any
) -> None:
    """Readers can see output errors, so even parts of a value must stay hidden."""
    word = {"get_param": ["word", "a", 0] if kind == "json" else "word"}
    template = template_of({"number": yaql("int($.data)", word)})
    template["parameters"] = {"word": {"type": kind, "hidden": True}}
    (output,) = harness.create(template, parameters={"word": value})["outputs"]
    assert "hidden parameter word" in output["output_error"]
    assert "sekrit" not in str(output)
