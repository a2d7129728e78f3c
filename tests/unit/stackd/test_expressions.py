"""The function `yaql`: it works, and no expression holds this process or reaches into one."""

from __future__ import annotations

import sys
from typing import Any

import pytest

from stackd.fault import TemplateFault
from stackd.template.yaql_client import PROCESS, Expressions
from tests.support.orchestration_harness import OrchestrationHarness, for_test, template_of


def yaql(expression: str, data: Any = None) -> dict[str, Any]:
    """The function."""
    return {"yaql": {"expression": expression, "data": data}}


def test_expressions_in_properties_conditions_and_outputs(site: OrchestrationHarness) -> None:
    """Also of what is known later; the library stays out of this process."""
    told = {"get_attr": ["a", "output"]}
    template = template_of(
        {"both": yaql("$.data.select($.toUpper())", [told, {"get_attr": ["b", "output"]}])},
        a=for_test(value="x"),
        b=for_test(value=yaql("$.data.one * 2", {"one": told})),
        c=for_test() | {"condition": yaql("$.data.max() > 3", [1, 3])},
    )
    site.make(template)
    assert site.told() == {"both": ["X", "XX"]}
    assert site.resources().keys() == {"a", "b"}
    assert "yaql" not in sys.modules


def test_a_wrong_expression_is_refused_before_its_data_is_there(site: OrchestrationHarness) -> None:
    template = template_of(a=for_test(), b=for_test(value=yaql("$.data.(", {"get_resource": "a"})))
    reply = site.stack("POST", "/validate", {"template": template})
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
def test_too_much_and_pythons_own_are_refused(expression: str) -> None:
    with pytest.raises(TemplateFault, match="Bad expression"):
        Expressions()(expression, "text", "here")


@pytest.mark.parametrize(
    "expression",
    [
        "('a' * 60 + '!').matches('(a+)+$')",
        "pow(9, 99999999) > 1",
        "range(99).select(range(99).select(range(99).select(range(99).sum()).sum()).sum()).sum()",
    ],
)
def test_the_time_of_a_template_ends(expression: str) -> None:
    """For all of its expressions; the next template has its own."""
    several = Expressions(0.1)
    for one in (expression, "1"):
        with pytest.raises(TemplateFault, match="too long"):
            several(one, {}, "here")
    assert Expressions()("1 + 1", {}, "here") == 2


def test_a_process_that_has_ended_is_started_again() -> None:
    assert Expressions()("datetime('2020-02-03').year", {}, "here") == 2020
    assert PROCESS._running is not None
    PROCESS._running.kill()
    assert Expressions()("$.data.len()", "é" * 2000, "here") == 2000


def test_each_process_gives_the_same_answer() -> None:
    """Else an update that changes nothing would replace what has the order of a set in it."""
    found = []
    for _ in range(2):
        PROCESS.close()
        found.append(Expressions()("$.data.toSet().toList()", list("abcdefghijklmnop"), "here"))
    assert found[0] == found[1]


def test_texts_have_escapes() -> None:
    """But for half a character, which nothing could keep or show."""
    assert Expressions()(r"'a\n\u00e9\N{BULLET}'", {}, "here") == "a\né•"
    with pytest.raises(TemplateFault, match="surrogates"):
        Expressions()(r"'\ud800'", {}, "here")


@pytest.mark.parametrize(("kind", "value"), [("string", "sekrit"), ("json", {"a": ["sekrit"]})])
def test_a_failure_tells_no_hidden_value(site: OrchestrationHarness, kind: str, value: Any) -> None:
    """Nor a part of one: readers see why an output is not told."""
    word = {"get_param": ["word", "a", 0] if kind == "json" else "word"}
    template = template_of({"number": yaql("int($.data)", word)})
    template["parameters"] = {"word": {"type": kind, "hidden": True}}
    (output,) = site.make(template, parameters={"word": value})["outputs"]
    assert "hidden parameter word" in output["output_error"]
    assert "sekrit" not in str(output)
