"""The structure of a large template is worked out once, and is never that of another."""

from __future__ import annotations

from typing import Any

import pytest

from stackd.fault import TemplateFault
from stackd.template.definition import ResolvedTemplate, StackDefinition
from stackd.template.environment import Environment
from stackd.template.structure import LARGE_RESOURCES
from tests.support.orchestration_harness import resource, template_of

VALUE = "OS::Heat::Value"


def large(**more: Any) -> dict[str, Any]:
    return template_of(
        **{f"r{n}": resource("OS::Heat::None") for n in range(LARGE_RESOURCES)}, **more
    )


def test_it_is_worked_out_once() -> None:
    first, second = (
        ResolvedTemplate(StackDefinition(large()), {"OS::stack_name": name}) for name in "ab"
    )
    assert first.template is second.template
    assert [one.parameter("OS::stack_name") for one in (first, second)] == ["a", "b"]


@pytest.mark.parametrize(
    "values", [(1, True), (1, 1.0), ({1: "a"}, {"1": "a"}), ({"a": 1, "b": 2}, {"b": 2, "a": 1})]
)
def test_templates_that_only_seem_equal_share_nothing(values: tuple[Any, Any]) -> None:
    for value in values:
        design = ResolvedTemplate(StackDefinition(large(one=resource(VALUE, value=value))), {})
        assert repr(design.resources["one"].properties["value"]) == repr(value)


def test_needs_follow_the_registry() -> None:
    made = large(port=resource("My::Port", network="n"), subnet=resource("My::Subnet", network="n"))
    assert ResolvedTemplate(StackDefinition(made), {}).needs["port"] == set()
    registry = Environment(resource_registry={"My::*": "OS::Neutron::*"})
    assert ResolvedTemplate(StackDefinition(made, registry), {}).needs["port"] == {"subnet"}


def test_needs_follow_the_parameters() -> None:
    made = large(
        one={**resource(VALUE, value=1), "depends_on": "two"},
        two={**resource(VALUE, value=2), "condition": {"get_param": "both"}},
    )
    made["parameters"] = {"both": {"type": "boolean"}}
    for both, needs in ((False, set()), (True, {"two"}), (False, set())):
        assert (
            ResolvedTemplate(StackDefinition(made, Environment({"both": both})), {}).needs["one"]
            == needs
        )


def test_a_circle_is_refused_every_time() -> None:
    made = large(one=resource(VALUE, value={"get_resource": "one"}))
    for _ in range(2):
        with pytest.raises(TemplateFault, match="Circular"):
            ResolvedTemplate(StackDefinition(made), {})
