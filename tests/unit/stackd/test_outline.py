"""Previews of new stacks and validations, in the form that Heat's clients read."""

from __future__ import annotations

import json
from typing import Any

from tests.support.compute_harness import PROJECTS
from tests.support.orchestration_harness import OrchestrationHarness, for_test, template_of

VERSION = "2018-08-31"


def inner(**resource: Any) -> str:
    """A template with a parameter and a resource that has its value."""
    one = resource or for_test(value={"get_param": "word"})
    parameters = {"word": {"type": "string", "default": "d"}}
    return json.dumps(
        {"heat_template_version": VERSION, "parameters": parameters, "resources": {"deep": one}}
    )


def outer(**resources: Any) -> dict[str, Any]:
    return {
        "heat_template_version": VERSION,
        "parameters": {"size": {"type": "number", "default": 5, "description": "how large"}},
        "resources": resources,
    }


def test_a_preview_has_what_is_within(site: OrchestrationHarness) -> None:
    """Instead of a stack the list of its resources; each says whose it is and who needs it."""
    template = outer(
        one=for_test(),
        two={**for_test(), "depends_on": "one"},
        nested={"type": "inner.yaml", "properties": {"word": "w"}},
        group={
            "type": "OS::Heat::ResourceGroup",
            "properties": {"count": 2, "resource_def": {"type": "inner.yaml"}},
        },
    )
    body = {"stack_name": "app", "template": template, "files": {"inner.yaml": inner()}}
    reply = site.stack("POST", "/stacks/preview", body)
    assert reply.status == 200, reply
    shown = reply.body["stack"]
    assert (shown["id"], shown["parameters"]["OS::stack_id"]) == ("None", "None")
    one, two, nested, group = shown["resources"]
    assert (one["required_by"], two["required_by"]) == (["two"], [])
    place = {"stack_name": "app", "stack_id": "None", "tenant": PROJECTS["demo"]}
    assert one["resource_identity"] == {**place, "path": "/resources/one"}
    assert nested[0]["properties"]["value"] == "w"
    assert (nested[0]["stack_name"], nested[0]["parent_resource"]) == ("app-nested", "nested")
    assert [member[0]["stack_name"] for member in group] == ["app-group-0", "app-group-1"]


def test_a_validation_tells_parameters_and_what_they_have(site: OrchestrationHarness) -> None:
    size = {"get_param": "size"}
    template = outer(nested={"type": "inner.yaml", "properties": {"word": size}})
    template["parameter_groups"] = [{"label": "all", "parameters": ["size"]}]
    template["parameters"]["size"] |= {"label": None, "constraints": [{"range": {"min": "1"}}]}
    files = {"inner.yaml": inner(type="last.yaml"), "last.yaml": inner()}
    body = {"template": template, "files": files, "environment": {"parameters": {"size": 7}}}
    told = site.stack("POST", "/validate?show_nested=True", body).body
    size = {"Type": "Number", "Label": "size", "Description": "how large", "NoEcho": "false"}
    assert told["Parameters"] == {"size": {**size, "Default": 5, "Value": 7, "MinValue": 1}}
    assert told["ParameterGroups"] == template["parameter_groups"]
    nested = told["NestedParameters"]["nested"]
    assert (nested["Type"], nested["Parameters"]["word"]["Value"]) == ("inner.yaml", 7)
    assert nested["NestedParameters"]["deep"]["Type"] == "last.yaml"
    registry = {"inner.yaml": "inner.yaml", "resources": {}}
    assert told["Environment"]["resource_registry"] == registry


def test_a_parameter_that_is_none_is_named_with_its_place(site: OrchestrationHarness) -> None:
    template = outer(two=for_test(value={"get_param": "missing"}))
    reply = site.stack("POST", "/stacks/preview", {"stack_name": "app", "template": template})
    assert reply.status == 400
    assert (
        "resources.two.properties.value: : The Parameter (missing) was not provided."
        in (reply.body["explanation"])
    )


def test_an_example_of_a_type_is_in_amazons_language_unless_asked_otherwise(
    site: OrchestrationHarness,
) -> None:
    """It is valid as it is, also where a type has Amazon's words for its properties, and others inside."""
    told = site.stack("GET", "/resource_types/AWS::AutoScaling::AutoScalingGroup/template").body
    assert site.stack("POST", "/validate", {"template": told}).status == 200
    path = "/resource_types/OS::Nova::Server/template"
    told = site.stack("GET", path).body
    assert told["Resources"]["Server"]["Type"] == "OS::Nova::Server"
    for template in (told, site.stack("GET", f"{path}?template_type=hot").body):
        assert site.stack("POST", "/validate", {"template": template}).status == 200


def test_a_validation_looks_into_templates_that_are_given_too_much(
    site: OrchestrationHarness,
) -> None:
    """By a template within, as Heat's does. What they do not know is refused by a creation."""
    middle = template_of(more={"type": "in.yaml", "properties": {"word": "y", "unknown": "z"}})
    files = {"middle.yaml": json.dumps(middle), "in.yaml": inner()}
    asked = {"template": template_of(middle={"type": "middle.yaml"}), "files": files}
    shown = site.stack("POST", "/validate?show_nested=1", asked).body["NestedParameters"]
    assert shown["middle"]["NestedParameters"]["more"]["Parameters"]["word"]["Value"] == "y"
