"""Tests for the visibility of stack data and the rights that stacks act with."""

from __future__ import annotations

import json
from base64 import b64decode
from typing import Any

import msgspec

from core.api.context import RequestContext
from core.auth.identity import Identity
from core.auth.service_token import on_behalf
from tests.support.services.compute_harness import IMAGE, NETWORK, PROJECTS
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    store_template,
    template_of,
)


def test_reader_gets_no_signal_url_secret(harness: OrchestrationHarness) -> None:
    """The secret is masked in both outputs and attributes."""
    handle = resource("OS::Heat::WaitConditionHandle")
    harness.create(template_of({"where": {"get_attr": ["handle", "endpoint"]}}, handle=handle))
    for path in ("", "/outputs/where", "/resources/handle", "/resources?with_detail=1"):
        bodies = {
            caller: str(harness.stack("GET", harness.path() + path, who=caller).body)
            for caller in ("demo", "demo:reader")
        }
        assert "rsw1." in bodies["demo"]
        assert "/signal/" in bodies["demo:reader"]
        assert "rsw1." not in bodies["demo:reader"]


def test_signal_url_is_masked_inside_base64(harness: OrchestrationHarness) -> None:
    """User data is nearly always base64, and its parts may be encoded again."""
    script = {"Fn::Join": ["", ["#!/bin/sh\ncurl '", {"get_attr": ["handle", "endpoint"]}, "'\n"]]}
    once = {"Fn::Base64": script}
    template = template_of(
        {"once": once, "twice": {"Fn::Base64": {"Fn::Join": ["", ["parts:", once]]}}},
        handle=resource("OS::Heat::WaitConditionHandle"),
    )
    harness.create({**template, "heat_template_version": "2013-05-23"})
    values = {
        caller: [
            output["output_value"]
            for output in harness.stack("GET", harness.path(), who=caller).body["stack"]["outputs"]
        ]
        for caller in ("demo", "demo:reader")
    }
    assert b"rsw1." in b64decode(values["demo"][0])
    assert values["demo:reader"] == ["******", "******"]


def test_hidden_parameters_and_environment_files_stay_hidden(
    harness: OrchestrationHarness,
) -> None:
    """The source of the value does not matter."""
    template = template_of(one=heat_test_resource())
    template["parameters"] = {
        name: {"type": "string", "hidden": True, "default": "d"} for name in ("a", "b", "c")
    }
    files = {"more.yaml": "parameters: {a: secret}", "text": "kept"}
    environment = {"parameters": {"b": "secret"}, "parameter_defaults": {"c": "secret"}}
    harness.create(template, files=files, environment_files=["more.yaml"], environment=environment)
    for path in ("", "/environment", "/files"):
        assert "secret" not in str(harness.stack("GET", harness.path() + path).body)
    assert harness.stack("GET", f"{harness.path()}/files").body == {"text": "kept"}


def test_restricted_credentials_cannot_create_stacks(harness: OrchestrationHarness) -> None:
    """A stack acts with full member rights, which such a credential lacks."""
    body = {"stack_name": "one", "template": template_of(one=heat_test_resource())}
    unrestricted = Identity(
        user_id="m" * 31 + "d",
        project_id=PROJECTS["demo"],
        user_domain_id="default",
        project_domain_id="default",
        roles=("member", "reader"),
    )
    with_access_rules = msgspec.structs.replace(unrestricted, access_limited=True)
    with_trust = msgspec.structs.replace(unrestricted, trust_id="t")
    for identity, status in ((with_access_rules, 403), (with_trust, 403), (unrestricted, 201)):
        context = RequestContext(harness.stackd.policy, identity)
        path = f"/orchestration/v1/{PROJECTS['demo']}/stacks"
        assert harness.run(harness.service.apps.request(context, "POST", path, body))[0] == status
    store_template(harness, "demo", b"heat_template_version: rocky", "t")
    by_url = {"template_url": "http://cloud.test:8080/demo-box/t"}
    # They cannot read a template object either.
    for identity, status in ((with_access_rules, 400), (with_trust, 400), (unrestricted, 200)):
        context = RequestContext(harness.stackd.policy, identity)
        path = f"/orchestration/v1/{PROJECTS['demo']}/validate"
        assert harness.run(harness.service.apps.request(context, "POST", path, by_url))[0] == status


def test_software_config_of_another_project_is_not_resolved(harness: OrchestrationHarness) -> None:
    """Its ID is treated as plain text."""
    config = {"name": "c", "config": "#!/bin/sh\nsecret", "group": "script"}
    foreign_config = harness.stack("POST", "/software_configs", config, who="other").body[
        "software_config"
    ]
    mime = resource("OS::Heat::MultipartMime", parts=[{"config": foreign_config["id"]}])
    harness.create(template_of({"text": {"get_attr": ["mime", "config"]}}, mime=mime))
    assert foreign_config["id"] in harness.outputs()["text"]
    assert "secret" not in harness.outputs()["text"]


def test_key_pair_of_another_user_is_not_deleted(harness: OrchestrationHarness) -> None:
    """Key pair names are per user, and a new stack owner may have the same name."""
    harness.create(
        template_of(key=resource("OS::Nova::KeyPair", name="mine", save_private_key=True))
    )
    attributes = harness.resources()["key"]["attributes"]
    assert attributes["private_key"].startswith("-----BEGIN")
    (listed,) = harness.call("GET", "/os-keypairs").body["keypairs"]
    assert listed["keypair"]["public_key"] == attributes["public_key"]
    body = {"keypair": {"name": "mine", "public_key": attributes["public_key"]}}
    assert harness.call("POST", "/os-keypairs", body, who="demo:admin").status == 201
    harness.stack("DELETE", harness.path(), who="demo:admin")
    assert harness.wait_for_stack()["stack_status"] == "DELETE_COMPLETE"
    for caller in ("demo", "demo:admin"):
        assert len(harness.call("GET", "/os-keypairs", who=caller).body["keypairs"]) == 1
        harness.call("DELETE", "/os-keypairs/mine", who=caller)


def test_a_key_pair_may_be_a_certificate(harness: OrchestrationHarness) -> None:
    """The certificate is generated if the template supplies none."""
    properties = {"name": "windows", "type": "x509"}
    stack = harness.create(template_of(key=resource("OS::Nova::KeyPair", **properties)))
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    key_pair = harness.call("GET", "/os-keypairs/windows").body["keypair"]
    assert key_pair["type"] == "x509"
    assert "BEGIN CERTIFICATE" in key_pair["public_key"]


def test_malformed_templates_return_400(harness: OrchestrationHarness) -> None:
    definition: dict[str, Any] = heat_test_resource()
    deep: Any = "x"
    for _ in range(100):
        deep = [deep]
    malformed: list[Any] = [
        template_of(one={**definition, "properties": {"value": {"str_split": [",", "a", {}]}}}),
        template_of(one={**definition, "properties": {"value": deep}}),
        template_of(one={**definition, "properties": {"value": {"map_replace": [1, 2]}}}),
        template_of(one=heat_test_resource(wait_secs=1e999)),
        {**template_of(one=definition), "parameters": {"p": {"type": "number", "default": "inf"}}},
        {**template_of(one=definition), "parameters": {"p": {"type": "string", "constraints": 5}}},
        {**template_of(one=definition), "outputs": {"o": 5}},
        template_of(r=resource("OS::Heat::ResourceGroup", resource_def={}, count="nan")),
        template_of(one=resource("OS::Cinder::Volume", size=1, readonly=True)),
    ]
    for template in malformed:
        text = json.dumps(template)
        for path, body in (("/stacks", {"stack_name": "one"}), ("/validate", {})):
            reply = harness.stack("POST", path, {**body, "template": text})
            assert reply.status == 400, (path, text[:200], reply)


def test_immutable_parameter_cannot_be_updated(harness: OrchestrationHarness) -> None:
    """Other parameters can still change."""
    template = template_of(one=heat_test_resource())
    template["parameters"] = {
        "a": {"type": "string", "immutable": True},
        "b": {"type": "string"},
    }
    harness.create(template, parameters={"a": "1", "b": "1"})
    for name, status in (("a", 400), ("b", 202)):
        body = {"parameters": {name: "2"}}
        assert harness.stack("PATCH", harness.path(), body).status == status


def test_misspelt_attribute_is_rejected_with_a_suggestion(harness: OrchestrationHarness) -> None:
    """This covers outputs, properties and the outputs of nested templates."""
    net = resource("OS::Neutron::Net")
    inner = json.dumps(template_of({"word": "a"}, one=heat_test_resource()))
    for attribute_path, suggestion in ((["net", "statsu"], "status"), (["inner", "wrod"], "word")):
        for template in (
            template_of({"o": {"get_attr": attribute_path}}, net=net, inner={"type": "inner.yaml"}),
            template_of(
                net=net,
                inner={"type": "inner.yaml"},
                two=heat_test_resource(value={"get_attr": attribute_path}),
            ),
        ):
            body = {"template": template, "files": {"inner.yaml": inner}}
            reply = harness.stack("POST", "/stacks", {"stack_name": "one", **body})
            assert reply.status == 400
            assert reply.body["error"]["type"] == "InvalidTemplateAttribute"
            assert f"did you mean {suggestion}?" in reply.body["explanation"]


def test_restore_makes_the_requester_the_stack_owner(harness: OrchestrationHarness) -> None:
    """The snapshot's template must not run with the previous owner's rights."""
    body = {"stack_name": "one", "template": template_of(one=heat_test_resource())}
    assert harness.stack("POST", "/stacks", body, who="demo:admin").status == 201
    harness.finish()
    path = f"{harness.path()}/snapshots"
    snapshot_id = harness.stack("POST", path, {}, who="demo:admin").body["id"]
    harness.finish()
    harness.change(template_of(one=heat_test_resource(value="b")))
    assert harness.show_stack()["stack_owner"] == "demo"
    assert harness.stack("POST", f"{path}/{snapshot_id}/restore", who="demo:admin").status == 202
    assert harness.wait_for_stack()["stack_status"] == "RESTORE_COMPLETE"
    assert harness.show_stack()["stack_owner"] == "demo:admin"


def test_nested_stacks_hide_the_parent_hidden_values(harness: OrchestrationHarness) -> None:
    """The value appears in their templates, parameters and service errors."""
    word, secret = {"get_param": "word"}, "sekrit-word"
    inner = template_of(one=heat_test_resource(value={"get_param": "given"}))
    inner["parameters"] = {"given": {"type": "string"}}
    file = {"type": "inner.yaml", "properties": {"given": word}}
    group = resource("OS::Heat::ResourceGroup", resource_def=heat_test_resource(value=word))
    template = template_of(
        file=file,
        group=resource("OS::Heat::ResourceGroup", resource_def=group),
        text=resource("OS::Heat::Stack", template=json.dumps(inner), parameters={"given": word}),
        bad=resource(
            "OS::Heat::ResourceGroup",
            resource_def=resource(
                "OS::Nova::Flavor", vcpus=1, ram={"get_attr": ["later", "value"]}
            ),
        ),
        later=resource("OS::Heat::Value", value=word),
    )
    template["parameters"] = {"word": {"type": "string", "hidden": True}}
    files = {"inner.yaml": json.dumps(inner)}
    harness.create(template, files=files, parameters={"word": secret})
    all_stacks = harness.stack("GET", "/stacks?show_nested=1").body["stacks"]
    assert len(all_stacks) == 6
    for stack in all_stacks:
        path = f"/stacks/{stack['stack_name']}/{stack['id']}"
        for part in ("", "/template", "/environment", "/events"):
            assert secret not in str(harness.stack("GET", path + part).body), (stack, part)
        for action in ("DescribeStacks", "GetTemplate", "DescribeStackEvents"):
            assert secret not in str(harness.aws(action, StackName=stack["id"]))


def test_access_rules_cannot_be_bypassed_through_a_stack(harness: OrchestrationHarness) -> None:
    """A credential limited to this API gets no console URL or other data from other services."""
    server = resource("OS::Nova::Server", flavor="f1", image=IMAGE, networks=[{"network": NETWORK}])
    harness.create(template_of({"urls": {"get_attr": ["one", "console_urls"]}}, one=server))
    size = {
        "type": "string",
        "default": "none",
        "constraints": [{"custom_constraint": "nova.flavor"}],
    }
    body = {"template": template_of() | {"parameters": {"size": size}}}
    path = f"/orchestration/v1/{PROJECTS['demo']}{harness.path()}"
    for has_access_rules in (False, True):
        identity = msgspec.structs.replace(
            on_behalf(PROJECTS["demo"], "u"), access_limited=has_access_rules
        )
        context = RequestContext(harness.stackd.policy, identity)
        _, response = harness.run(harness.service.apps.request(context, "GET", path))
        assert ("token=" in str(response)) != has_access_rules
        status, _ = harness.run(
            harness.service.apps.request(context, "PUT", f"{path}/preview", body)
        )
        assert status == (200 if has_access_rules else 400)
        converge_body = {"template": template_of(), "converge": True}
        status, _ = harness.run(
            harness.service.apps.request(context, "PUT", f"{path}/preview", converge_body)
        )
        assert status == (403 if has_access_rules else 200)
