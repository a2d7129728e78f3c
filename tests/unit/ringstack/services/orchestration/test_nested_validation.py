"""Tests for validating groups and nested templates before creation.

Definite errors are rejected, while templates that may still be valid are accepted.
"""

from __future__ import annotations

import json
from typing import Any

import pytest

from ringstack.services.orchestration.template.hot import load_document
from ringstack.services.orchestration.validation import nested
from tests.support.services.compute_harness import IMAGE, NETWORK
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)

UNRESOLVED = {"get_attr": ["first", "output"]}
TYPO, UNKNOWN_TYPE = heat_test_resource(valeu="a"), resource("OS::Heat::TestResorce")
NUMBER = {"n": {"type": "number", "constraints": [{"range": {"min": 0}}]}}
LENGTH = resource("OS::Heat::RandomString", length={"get_param": "n"})
N_MINUS_ONE = {"yaql": {"expression": "$.data - 1", "data": {"get_param": "n"}}}
N_IS_NONZERO = {"not": {"equals": [{"get_param": "n"}, 0]}}
TEMPLATES = {
    "typo.yaml": template_of(it=TYPO),
    "n.yaml": template_of(it=LENGTH) | {"parameters": NUMBER},
    "self.yaml": template_of(again=resource("self.yaml")),
    "down.yaml": template_of(
        again=resource("down.yaml", n=N_MINUS_ONE) | {"condition": N_IS_NONZERO}
    )
    | {"parameters": NUMBER},
}
FILES = {name: json.dumps(template) for name, template in TEMPLATES.items()}
IN_GROUP = "resources.it<nested_stack>.resources.0"


def group(member: Any, count: Any = 2) -> dict[str, Any]:
    return resource("OS::Heat::ResourceGroup", count=count, resource_def=member)


def scaling_group(member: Any, min_size: Any = 1) -> dict[str, Any]:
    return resource("OS::Heat::AutoScalingGroup", min_size=min_size, max_size=3, resource=member)


def chain(types: Any, properties: Any) -> dict[str, Any]:
    return resource("OS::Heat::ResourceChain", resources=types, resource_properties=properties)


def request_body(it: Any) -> dict[str, Any]:
    first = heat_test_resource(value="1", attributes={"map": {"value": "a"}})
    template = template_of(first=first, net=resource("OS::Neutron::Net"), it=it)
    return {"template": template, "files": FILES}


@pytest.mark.parametrize(
    ("it", "words"),
    [
        (group(TYPO), f"{IN_GROUP}.properties: Unknown Property valeu (did you mean value?)"),
        (group(UNKNOWN_TYPE), f"{IN_GROUP}: The Resource Type (OS::Heat::TestResorce) could not"),
        (
            group(heat_test_resource(value=UNRESOLVED, fial=True)),
            f"{IN_GROUP}.properties: Unknown Property fial",
        ),
        (scaling_group(TYPO), f"{IN_GROUP}.properties: Unknown Property valeu"),
        (scaling_group({"typ": "a"}), f"{IN_GROUP}: type is missing"),
        (
            chain([UNRESOLVED, "OS::Heat::None", UNKNOWN_TYPE["type"]], {}),
            "<nested_stack>.resources.2: The",
        ),
        (chain([TYPO["type"]], {"valeu": 1}), f"{IN_GROUP}.properties: Unknown Property valeu"),
        (chain([UNKNOWN_TYPE["type"]], UNRESOLVED), f"{IN_GROUP}: The Resource Type"),
        (resource("no.yaml"), 'resources.it<no.yaml>: the template "no.yaml" is not among the'),
        (group(resource("no.yaml")), f"{IN_GROUP}<no.yaml>: the template"),
        (group(resource("n.yaml", m=1)), f"{IN_GROUP}<n.yaml>: The Parameter (m) was not defined"),
        (group(resource("typo.yaml")), f"{IN_GROUP}<typo.yaml>.resources.it.properties: Unknown"),
        (resource("OS::Heat::Stack", template=FILES["typo.yaml"]), "Unknown Property valeu"),
        (resource("self.yaml"), "Recursion depth exceeds 5"),
        (resource("down.yaml", n=5), "Recursion depth exceeds 5"),
    ],
)
def test_nested_error_is_rejected_with_its_path(
    harness: OrchestrationHarness, it: Any, words: str
) -> None:
    harness.create(template_of())
    requests = [("POST", path) for path in ("/stacks/preview", "/stacks")]
    for method, path in (*requests, ("PUT", harness.path()), ("PUT", f"{harness.path()}/preview")):
        reply = harness.stack(method, path, {"stack_name": "two", **request_body(it)})
        assert reply.status == 400, (path, reply)
        assert words in reply.body["explanation"]
    validation = harness.stack("POST", "/validate", request_body(it)).body
    if it["type"] == "no.yaml":
        assert words in validation["explanation"]
    else:  # Heat's validation does not go this deep.
        assert validation.keys() == {"Description", "Parameters", "Environment"}


@pytest.mark.parametrize(
    ("it", "text", "words"),
    [
        (resource("a.yaml", m=1), FILES["n.yaml"], "The Parameter (m) was not defined"),
        (resource("a.yaml"), "a: b", "heat_template_version is missing"),
        (resource("a.yaml"), "{{", "neither YAML nor JSON"),
    ],
)
def test_validation_reads_referenced_templates(
    harness: OrchestrationHarness, it: Any, text: str, words: str
) -> None:
    reply = harness.stack("POST", "/validate", {**request_body(it), "files": {"a.yaml": text}})
    assert reply.status == 400
    assert words in reply.body["explanation"]


@pytest.mark.parametrize(
    "it",
    [
        group(UNKNOWN_TYPE, 0),
        scaling_group(resource("no.yaml"), 0),
        group(heat_test_resource(), UNRESOLVED),
        scaling_group(heat_test_resource(), UNRESOLVED),
        group(heat_test_resource(wait_secs=UNRESOLVED)),
        group(heat_test_resource(wait_secs="%index%")),
        group(resource("OS::Neutron::Port", network={"get_resource": "net"}), 1),
        chain([TYPO["type"]], {"get_attr": ["first", "map"]}),
        group(
            {"type": {"str_replace": {"template": "OS::Heat::None", "params": {"1": UNRESOLVED}}}}
        ),
        group(resource("n.yaml", n=UNRESOLVED)),
        chain(["n.yaml", "n.yaml"], {"n": UNRESOLVED}),
        resource("OS::Heat::Stack", template=FILES["n.yaml"], parameters={"n": UNRESOLVED}),
        resource("down.yaml", n=4),
        resource("down.yaml", n=UNRESOLVED),
    ],
)
def test_possibly_valid_template_is_created(harness: OrchestrationHarness, it: Any) -> None:
    validation = harness.stack("POST", "/validate", request_body(it))
    assert (validation.status, validation.body.get("Warnings")) == (200, None), validation
    stack = harness.create(**request_body(it))
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]


@pytest.mark.parametrize(
    ("it", "words"),
    [
        (resource("n.yaml"), "resources.it<n.yaml>: The Parameter (n) was not provided."),
        (group(resource("OS::Neutron::Pool")), IN_GROUP),
    ],
)
def test_template_passes_validation_but_fails_creation_as_in_heat(
    harness: OrchestrationHarness, it: Any, words: str
) -> None:
    assert harness.stack("POST", "/validate", request_body(it)).status == 200
    rejected = harness.stack("POST", "/stacks", {"stack_name": "one", **request_body(it)})
    assert rejected.status == 400
    assert words in rejected.body["explanation"]


def test_nested_validation_is_limited(harness: OrchestrationHarness) -> None:
    """Five small files expand to millions of stacks, but a missing file is still found."""
    files = {"4.yaml": json.dumps(template_of())} | FILES
    for level in range(4):
        definitions = {f"r{index}": resource(f"{level + 1}.yaml") for index in range(50)}
        files[f"{level}.yaml"] = json.dumps(template_of(**definitions))
    assert nested.STACKS_MAX < 50**2
    for last, status in (("no.yaml", 400), ("typo.yaml", 201)):
        template = template_of(a=resource("0.yaml"), z=resource(last))
        request = {"stack_name": "one", "template": template, "files": files}
        assert harness.stack("POST", "/stacks", request).status == status


def test_unresolved_security_groups_may_be_empty(harness: OrchestrationHarness) -> None:
    properties: Any = {"security_groups": {"get_param": "groups"}}
    properties["networks"] = [{"port": {"get_resource": "port"}}]
    inner = template_of(
        port=resource("OS::Neutron::Port", network=NETWORK),
        server=resource("OS::Nova::Server", flavor="f1", image=IMAGE, **properties),
    ) | {"parameters": {"groups": {"type": "comma_delimited_list"}}}
    it = resource("in.yaml", groups={"get_attr": ["none", "value"]})
    template = template_of(none=resource("OS::Heat::Value", value=[]), it=it)
    stack = harness.create(template, files={"in.yaml": json.dumps(inner)})
    assert stack["stack_status"] == "CREATE_COMPLETE"


def test_file_is_parsed_a_bounded_number_of_times(harness: OrchestrationHarness) -> None:
    files = {f"{index}.yaml": json.dumps(template_of({"own": index})) for index in range(10)}
    definitions = {f"r{index}": resource(f"{index % 10}.yaml") for index in range(100)}
    template = template_of(
        {name: {"get_attr": [name, "own"]} for name in definitions}, **definitions
    )
    before = load_document.cache_info().misses
    assert harness.stack("POST", "/validate", {"template": template, "files": files}).status == 200
    assert load_document.cache_info().misses - before <= 2 * len(files)


def nested_request(inner: dict[str, Any], **properties: Any) -> dict[str, Any]:
    """Return a request whose template outputs all outputs of the nested `inner`."""
    outer = template_of(
        {"all": {"get_attr": ["it", "outputs"]}}, it=resource("in.yaml", **properties)
    )
    return {"template": outer, "files": {"in.yaml": json.dumps(inner), **FILES}}


RANDOM, UNKNOWN_ATTRIBUTE = resource("OS::Heat::RandomString"), {"get_attr": ["a", "address"]}


@pytest.mark.parametrize(
    "inner",
    [
        template_of(a=RANDOM, b=heat_test_resource(value={"if": [False, UNKNOWN_ATTRIBUTE, "b"]})),
        template_of({"o": {"if": [True, "b", UNKNOWN_ATTRIBUTE]}}, a=RANDOM),
        template_of(a=RANDOM)
        | {"outputs": {"o": {"value": UNKNOWN_ATTRIBUTE, "condition": False}}},
        template_of(a=RANDOM, b=resource("OS::Heat::None", value=UNKNOWN_ATTRIBUTE)),
        template_of({"o": UNKNOWN_ATTRIBUTE}, a=resource("n.yaml", n=1)),
    ],
)
def test_unknown_attributes_are_accepted_where_heat_accepts_them(
    harness: OrchestrationHarness, inner: dict[str, Any]
) -> None:
    assert harness.create(**nested_request(inner))["stack_status"] == "CREATE_COMPLETE"


@pytest.mark.parametrize(
    "inner",
    [
        template_of(a=RANDOM, b=heat_test_resource(value={"if": [False, "b", UNKNOWN_ATTRIBUTE]})),
        template_of(a=RANDOM) | {"outputs": {"o": {"value": UNKNOWN_ATTRIBUTE, "condition": True}}},
        template_of(a=resource("n.yaml", n=1), b=heat_test_resource(value=UNKNOWN_ATTRIBUTE)),
    ],
)
def test_unknown_attributes_in_use_are_rejected(
    harness: OrchestrationHarness, inner: dict[str, Any]
) -> None:
    reply = harness.stack("POST", "/stacks", {"stack_name": "one", **nested_request(inner)})
    assert "The Referenced Attribute (a address) is incorrect" in reply.body["explanation"]


def echo_template(kind: str, **schema: Any) -> dict[str, Any]:
    """Return a template that outputs its only parameter."""
    return template_of({"p": {"get_param": "p"}}) | {"parameters": {"p": {"type": kind, **schema}}}


def test_environment_default_overrides_invalid_template_default(
    harness: OrchestrationHarness,
) -> None:
    inner = echo_template("string", default="", constraints=[{"length": {"min": 1}}])
    harness.create(**nested_request(inner), environment={"parameter_defaults": {"p": "key"}})
    assert harness.outputs() == {"all": {"p": "key"}}


@pytest.mark.parametrize("step", ["2", 2.0])
def test_modulo_step_accepts_any_number_format(harness: OrchestrationHarness, step: Any) -> None:
    inner = echo_template("number", constraints=[{"modulo": {"step": step, "offset": "1"}}])
    reply = harness.stack("POST", "/stacks", {"stack_name": "one", **nested_request(inner, p=4)})
    assert "4 is not a multiple" in reply.body["explanation"]
    assert harness.create(**nested_request(inner, p=3))["stack_status"] == "CREATE_COMPLETE"


@pytest.mark.parametrize(
    ("inner", "value"),
    [
        (echo_template("string"), ""),
        (echo_template("number"), 0),
        (echo_template("boolean"), False),
        (echo_template("json"), {}),
        (echo_template("comma_delimited_list"), []),
        (echo_template("string", default="usual"), "usual"),
    ],
)
def test_null_parameter_becomes_default_or_empty_value(
    harness: OrchestrationHarness, inner: dict[str, Any], value: Any
) -> None:
    request = nested_request(inner, p={"get_attr": ["none", "address"]})
    request["template"]["resources"]["none"] = resource("OS::Heat::None")
    harness.create(**request)
    assert harness.outputs() == {"all": {"p": value}}


def test_template_may_use_the_type_that_it_implements(harness: OrchestrationHarness) -> None:
    kind, outputs = "OS::Heat::RandomString", {"value": {"get_attr": ["it", "value"]}}
    harness.create(
        template_of(outputs, it=resource(kind)),
        files={"short.yaml": json.dumps(template_of(outputs, it=resource(kind, length=3)))},
        environment={"resource_registry": {kind: "short.yaml"}},
    )
    assert len(harness.outputs()["value"]) == 3


PARAMETER_REF = {"get_param": "it"}
NETWORK_PROPERTIES: Any = {
    "security_groups": ["default"],
    "networks": [{"port": PARAMETER_REF, "network": NETWORK}],
}


@pytest.mark.parametrize(
    ("kind", "value", "candidate"),
    [
        (
            "json",
            {"batch_create": {}},
            group(heat_test_resource()) | {"update_policy": PARAMETER_REF},
        ),
        (
            "json",
            {},
            group(heat_test_resource()) | {"update_policy": {"RollingUpdate": PARAMETER_REF}},
        ),
        (
            "string",
            "",
            resource("OS::Nova::Server", flavor="f1", image=IMAGE, **NETWORK_PROPERTIES),
        ),
    ],
)
def test_policies_and_ports_may_be_unresolved(
    harness: OrchestrationHarness, kind: str, value: Any, candidate: Any
) -> None:
    inner = template_of(one=candidate) | {"parameters": {"it": {"type": kind}}}
    it = resource("in.yaml", it={"get_attr": ["first", "value"]})
    template = template_of(first=resource("OS::Heat::Value", value=value), it=it)
    request = {"template": template, "files": {"in.yaml": json.dumps(inner)}}
    assert harness.stack("POST", "/stacks/preview", {"stack_name": "one", **request}).status == 200
    assert harness.create(**request)["stack_status"] == "CREATE_COMPLETE"
