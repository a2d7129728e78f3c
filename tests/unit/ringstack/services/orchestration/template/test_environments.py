"""Tests for parameter values: merging, custom constraints and validation without values."""

from __future__ import annotations

import json
from typing import Any

import pytest

from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.definition import build_definition
from tests.support.services.compute_harness import IMAGE
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)


def merge_values(kind: str, strategy: str, *values: Any, later: str = "") -> Any:
    """Merge `values` of a nested template's parameter from one environment file each.

    Like a real client, the request also sends the last environment inline.
    """
    environments = [{"parameter_defaults": {"p": value}} for value in values]
    environments[0]["parameter_merge_strategies"] = {"default": strategy}
    environments[-1]["parameter_merge_strategies"] = {"p": later} if later else {}
    files = {
        f"{number}.yaml": json.dumps(environment) for number, environment in enumerate(environments)
    }
    inner = json.dumps(template_of() | {"parameters": {"p": {"type": kind}}})
    body = {"template": template_of(), "files": {**files, "i.yaml": inner, "guest.json": "[]"}}
    body |= {"environment_files": list(files), "environment": environments[-1]}
    return build_definition(body).environment.parameter_defaults["p"]


@pytest.mark.parametrize(
    ("kind", "how", "values", "whole"),
    [
        ("string", "overwrite", ["a", "b"], "b"),
        ("string", "merge", ["a", "b", "c"], "abc"),
        ("number", "merge", [1, "2"], 3),
        ("comma_delimited_list", "merge", ["a,b", ["c"]], ["a", "b", "c"]),
        ("json", "merge", [{"a": [1], "b": 1}, '{"a": [2]}'], {"a": [2], "b": 1}),
        (
            "json",
            "deep_merge",
            [{"a": {"l": [1], "n": 1}}, {"a": {"l": [2], "n": 2}}],
            {"a": {"l": [1, 2], "n": 2}},
        ),
    ],
)
def test_values_are_merged_by_their_strategy(kind: str, how: str, values: Any, whole: Any) -> None:
    assert merge_values(kind, how, *values) == whole


def test_invalid_merge_strategies_are_rejected() -> None:
    with pytest.raises(TemplateFault, match="Conflicting"):
        merge_values("string", "merge", "a", "b", later="overwrite")
    with pytest.raises(TemplateFault, match="Invalid merge strategy"):
        merge_values("boolean", "merge", 1, 0)
    with pytest.raises(TemplateFault, match="expected one of overwrite"):
        merge_values("string", "append", "a", "b")


def test_a_template_is_validated_without_values(harness: OrchestrationHarness) -> None:
    """Missing values pass any constraint, but a supplied value is checked."""
    word, size = {"get_param": "word"}, {"get_param": "size"}
    template = template_of(
        disk=resource("OS::Cinder::Volume", size=size),
        rule=resource("OS::Neutron::SecurityGroupRule", security_group=word, direction=word),
        group=resource(
            "OS::Heat::AutoScalingGroup", min_size=1, max_size=size, resource=heat_test_resource()
        ),
        part=heat_test_resource(value={"str_split": [",", word, 2]})
        | {"condition": {"equals": [word, "a"]}},
    )
    constrained_string = {
        "type": "string",
        "constraints": [{"length": {"min": 8}}, {"allowed_pattern": "a+"}],
    }
    template["parameters"] = {"word": constrained_string, "size": {"type": "number"}}
    assert harness.stack("POST", "/validate", {"template": template}).status == 200
    body = {"template": template, "environment": {"parameter_defaults": {"word": "short"}}}
    assert "out of range" in harness.stack("POST", "/validate", body).body["error"]["message"]
    image = {"Fn::FindInMap": ["Images", {"Ref": "Kind"}, "Id"]}
    cfn_template = {
        "Parameters": {"Kind": {"Type": "String", "MinLength": "1"}},
        "Conditions": {"Big": {"Fn::Equals": [{"Ref": "Kind"}, "big"]}},
        "Mappings": {"Images": {"big": {"Id": "x"}}},
        "Resources": {
            "One": {
                "Type": "AWS::EC2::Instance",
                "Condition": "Big",
                "Properties": {"ImageId": image},
            }
        },
    }
    assert harness.stack("POST", "/validate", {"template": cfn_template}).status == 200


def test_resource_with_false_condition_resolves_to_null(harness: OrchestrationHarness) -> None:
    dependent = heat_test_resource(value={"list_join": ["-", ["a", {"get_resource": "off"}]]})
    outputs = {"all": [{"get_attr": ["asks", "output"]}, {"get_attr": ["off", "output"]}]}
    harness.create(
        template_of(outputs, off=heat_test_resource() | {"condition": False}, asks=dependent)
    )
    assert harness.outputs() == {"all": ["a-", None]}


def constrained_template(kind: str, **more: Any) -> dict[str, Any]:
    """Return a template with one parameter that has a custom constraint."""
    schema = {"type": "string", "constraints": [{"custom_constraint": kind}], **more}
    return template_of() | {"parameters": {"p": schema}}


@pytest.mark.parametrize(
    ("kind", "good", "bad"),
    [
        ("nova.flavor", "f1", "f9"),
        ("glance.image", IMAGE, "nothing"),
        ("neutron.network", "private", "nothing"),
        ("cinder.vtype", "__DEFAULT__", "nothing"),
        ("nova.keypair", "", "../servers"),
        ("ip_addr", "10.0.0.1", "10.0.0.256"),
        ("net_cidr", "10.0.0.0/8", "10.0.0.0"),
        ("dns_domain", "example.org.", "example.org"),
        ("timezone", "UTC", "../etc"),
        ("trove.flavor", "f1", "f9"),
        ("designate.zone", "", "example.org."),
    ],
)
def test_custom_constraint_looks_up_the_value(
    harness: OrchestrationHarness, kind: str, good: str, bad: str
) -> None:
    """The lookup happens before any resource is created or updated."""
    body = {"stack_name": "one", "template": constrained_template(kind), "parameters": {"p": bad}}
    assert (
        harness.create(constrained_template(kind), parameters={"p": good})["stack_status"]
        == "CREATE_COMPLETE"
    )
    for method, path in (("POST", "/validate"), ("POST", "/stacks"), ("PUT", harness.path())):
        reply = harness.stack(method, path, body)
        assert reply.status == 400
        assert kind in reply.body["error"]["message"]


def test_default_is_checked_only_when_used(harness: OrchestrationHarness) -> None:
    """Validation skips it, nested stacks check it, and a hidden value is not revealed."""
    inner = constrained_template("nova.flavor", default="secret-size", hidden=True)
    assert harness.stack("POST", "/validate", {"template": inner}).status == 200
    stack = harness.create(template_of(one={"type": "i.yaml"}), files={"i.yaml": json.dumps(inner)})
    assert stack["stack_status_reason"].endswith("it does not validate nova.flavor")


def test_quantum_type_names_are_aliases_of_neutron(harness: OrchestrationHarness) -> None:
    """A registry entry for the Neutron name also applies to the Quantum name."""
    template = template_of(net=resource("OS::Quantum::Net"), port=resource("OS::Quantum::Port"))
    registry = {"OS::Neutron::Port": "OS::Heat::None"}
    stack = harness.create(template, environment={"resource_registry": registry})
    assert stack["stack_status"] == "CREATE_COMPLETE"
    assert harness.resources()["net"]["resource_type"] == "OS::Quantum::Net"
