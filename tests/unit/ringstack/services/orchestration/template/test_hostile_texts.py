"""Tests for small inputs that could crash the process or exhaust its memory.

They also cover values that would produce unreadable database rows.
"""

from __future__ import annotations

from typing import Any

import pytest

from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.hot import load_document
from tests.support.services.orchestration_harness import OrchestrationHarness, resource, template_of


def exponential_yaml(first: str, line: str, times: int) -> str:
    """Return YAML in which each line expands the previous one through aliases."""
    lines = (
        f"a{index + 1}: &a{index + 1} {line.replace('*', f'*a{index}')}" for index in range(times)
    )
    return "\n".join((f"a0: &a0 {first}", *lines))


HOSTILE = {
    "brackets": "[" * 99_000,
    "dashes": "- " * 250_000,
    "merges": exponential_yaml("{k: 1}", "{<<: [*, *]}", 22),
    "pairs": exponential_yaml("x", "!!pairs [a: *, b: *]", 40),
    "itself": "a: &a {<<: *a}",
    "base 60": "a: " + "1:" * 60_000 + "1",
    "no number": "a: !!pairs [a: .nan]",
}


@pytest.mark.parametrize("name", HOSTILE)
def test_yaml_limits_apply_before_construction(name: str) -> None:
    with pytest.raises(TemplateFault, match=r"too deep|non-finite number|more than 1000 digits"):
        load_document(HOSTILE[name])


def test_ordinary_aliases_and_merges_are_accepted() -> None:
    document = load_document("a: &a {k: 0x10}\nb: {<<: *a, more: [*a]}")
    assert document["b"] == {"k": 16, "more": [{"k": 16}]}


@pytest.mark.parametrize("text", ["[NaN]", "[1e999]", '["\\ud800"]', "[" * 100 + "]" * 100])
def test_fn_select_rejects_values_the_database_cannot_store(
    harness: OrchestrationHarness, text: str
) -> None:
    definition = resource("OS::Heat::None", value={"Fn::Select": [0, text]})
    template = template_of(it=definition) | {"heat_template_version": "2013-05-23"}
    assert (
        harness.stack("POST", "/stacks", {"stack_name": "one", "template": template}).status == 400
    )


def test_merged_number_must_be_finite(harness: OrchestrationHarness) -> None:
    text = "parameters: {n: 1.0e+308}\nparameter_merge_strategies: {n: merge}"
    template = template_of() | {"parameters": {"n": {"type": "number"}}}
    body: Any = {"files": {"a": text, "b": text}, "environment_files": ["a", "b"]}
    body |= {"stack_name": "one", "template": template}
    assert harness.stack("POST", "/stacks", body).status == 400
