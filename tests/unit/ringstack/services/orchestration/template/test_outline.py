"""Tests that previews and validations have the format that Heat's clients read."""

from __future__ import annotations

import json
from typing import Any

from tests.support.services.compute_harness import PROJECTS
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    template_of,
)

VERSION = "2018-08-31"


def inner_template(**resource: Any) -> str:
    """Return a template with one parameter and a resource that uses it."""
    definition = resource or heat_test_resource(value={"get_param": "word"})
    parameters = {"word": {"type": "string", "default": "d"}}
    return json.dumps(
        {
            "heat_template_version": VERSION,
            "parameters": parameters,
            "resources": {"deep": definition},
        }
    )


def outer_template(**resources: Any) -> dict[str, Any]:
    return {
        "heat_template_version": VERSION,
        "parameters": {"size": {"type": "number", "default": 5, "description": "new disk size"}},
        "resources": resources,
    }


def test_preview_includes_nested_resources(harness: OrchestrationHarness) -> None:
    """A nested stack appears as a list of resources, with parents and dependents."""
    template = outer_template(
        one=heat_test_resource(),
        two={**heat_test_resource(), "depends_on": "one"},
        nested={"type": "inner.yaml", "properties": {"word": "w"}},
        group={
            "type": "OS::Heat::ResourceGroup",
            "properties": {"count": 2, "resource_def": {"type": "inner.yaml"}},
        },
    )
    body = {"stack_name": "app", "template": template, "files": {"inner.yaml": inner_template()}}
    reply = harness.stack("POST", "/stacks/preview", body)
    assert reply.status == 200, reply
    stack = reply.body["stack"]
    assert (stack["id"], stack["parameters"]["OS::stack_id"]) == ("None", "None")
    first, two, nested, group = stack["resources"]
    assert (first["required_by"], two["required_by"]) == (["two"], [])
    identity = {"stack_name": "app", "stack_id": "None", "tenant": PROJECTS["demo"]}
    assert first["resource_identity"] == {**identity, "path": "/resources/one"}
    assert nested[0]["properties"]["value"] == "w"
    assert (nested[0]["stack_name"], nested[0]["parent_resource"]) == ("app-nested", "nested")
    assert [member[0]["stack_name"] for member in group] == ["app-group-0", "app-group-1"]


def test_validation_reports_parameters_and_their_values(harness: OrchestrationHarness) -> None:
    size = {"get_param": "size"}
    template = outer_template(nested={"type": "inner.yaml", "properties": {"word": size}})
    template["parameter_groups"] = [{"label": "all", "parameters": ["size"]}]
    template["parameters"]["size"] |= {"label": None, "constraints": [{"range": {"min": "1"}}]}
    files = {"inner.yaml": inner_template(type="last.yaml"), "last.yaml": inner_template()}
    body = {"template": template, "files": files, "environment": {"parameters": {"size": 7}}}
    result = harness.stack("POST", "/validate?show_nested=True", body).body
    size = {"Type": "Number", "Label": "size", "Description": "new disk size", "NoEcho": "false"}
    assert result["Parameters"] == {"size": {**size, "Default": 5, "Value": 7, "MinValue": 1}}
    assert result["ParameterGroups"] == template["parameter_groups"]
    nested = result["NestedParameters"]["nested"]
    assert (nested["Type"], nested["Parameters"]["word"]["Value"]) == ("inner.yaml", 7)
    assert nested["NestedParameters"]["deep"]["Type"] == "last.yaml"
    registry = {"inner.yaml": "inner.yaml", "resources": {}}
    assert result["Environment"]["resource_registry"] == registry


def test_missing_parameter_error_includes_its_path(harness: OrchestrationHarness) -> None:
    template = outer_template(two=heat_test_resource(value={"get_param": "missing"}))
    reply = harness.stack("POST", "/stacks/preview", {"stack_name": "app", "template": template})
    assert reply.status == 400
    assert (
        "resources.two.properties.value: : The Parameter (missing) was not provided."
        in (reply.body["explanation"])
    )


def test_generated_type_template_defaults_to_cloudformation(
    harness: OrchestrationHarness,
) -> None:
    """The template must validate, even for AWS types that rename their properties."""
    generated = harness.stack(
        "GET", "/resource_types/AWS::AutoScaling::AutoScalingGroup/template"
    ).body
    # The template has both of two exclusive properties, and its user has to choose one.
    del generated["Resources"]["AutoScalingGroup"]["Properties"]["LaunchTemplate"]
    assert harness.stack("POST", "/validate", {"template": generated}).status == 200
    path = "/resource_types/OS::Nova::Server/template"
    generated = harness.stack("GET", path).body
    assert generated["Resources"]["Server"]["Type"] == "OS::Nova::Server"
    for template in (generated, harness.stack("GET", f"{path}?template_type=hot").body):
        assert harness.stack("POST", "/validate", {"template": template}).status == 200


def test_validation_tolerates_unknown_parameters_of_deep_templates(
    harness: OrchestrationHarness,
) -> None:
    """Heat's validation does the same. Creation rejects the unknown parameters."""
    middle = template_of(more={"type": "in.yaml", "properties": {"word": "y", "unknown": "z"}})
    files = {"middle.yaml": json.dumps(middle), "in.yaml": inner_template()}
    body = {"template": template_of(middle={"type": "middle.yaml"}), "files": files}
    nested_parameters = harness.stack("POST", "/validate?show_nested=1", body).body[
        "NestedParameters"
    ]
    assert (
        nested_parameters["middle"]["NestedParameters"]["more"]["Parameters"]["word"]["Value"]
        == "y"
    )
