"""Tests that a large template's structure is cached and never shared wrongly."""

from __future__ import annotations

from typing import Any

import pytest

from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.definition import ResolvedTemplate, StackDefinition
from ringstack.services.orchestration.template.environment import Environment
from ringstack.services.orchestration.template.structure import LARGE_RESOURCES
from tests.support.services.orchestration_harness import resource, template_of

VALUE = "OS::Heat::Value"


def large_template(**more: Any) -> dict[str, Any]:
    return template_of(
        **{f"r{n}": resource("OS::Heat::None") for n in range(LARGE_RESOURCES)}, **more
    )


def test_structure_is_computed_once() -> None:
    first, second = (
        ResolvedTemplate(StackDefinition(large_template()), {"OS::stack_name": name})
        for name in "ab"
    )
    assert first.template is second.template
    assert [resolved.parameter("OS::stack_name") for resolved in (first, second)] == ["a", "b"]


@pytest.mark.parametrize(
    "values", [(1, True), (1, 1.0), ({1: "a"}, {"1": "a"}), ({"a": 1, "b": 2}, {"b": 2, "a": 1})]
)
def test_templates_that_only_seem_equal_share_nothing(values: tuple[Any, Any]) -> None:
    for value in values:
        resolved_template = ResolvedTemplate(
            StackDefinition(large_template(one=resource(VALUE, value=value))), {}
        )
        assert repr(resolved_template.resources["one"].properties["value"]) == repr(value)


def test_dependencies_follow_the_registry() -> None:
    template = large_template(
        port=resource("My::Port", network="n"), subnet=resource("My::Subnet", network="n")
    )
    assert ResolvedTemplate(StackDefinition(template), {}).dependencies["port"] == set()
    registry = Environment(resource_registry={"My::*": "OS::Neutron::*"})
    assert ResolvedTemplate(StackDefinition(template, registry), {}).dependencies["port"] == {
        "subnet"
    }


def test_dependencies_follow_the_parameters() -> None:
    template = large_template(
        one={**resource(VALUE, value=1), "depends_on": "two"},
        two={**resource(VALUE, value=2), "condition": {"get_param": "both"}},
    )
    template["parameters"] = {"both": {"type": "boolean"}}
    for both, dependencies in ((False, set()), (True, {"two"}), (False, set())):
        assert (
            ResolvedTemplate(
                StackDefinition(template, Environment({"both": both})), {}
            ).dependencies["one"]
            == dependencies
        )


def test_cycle_is_rejected_every_time() -> None:
    template = large_template(one=resource(VALUE, value={"get_resource": "one"}))
    for _ in range(2):
        with pytest.raises(TemplateFault, match="Circular"):
            ResolvedTemplate(StackDefinition(template), {})
