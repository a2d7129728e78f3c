"""What stacks tell to whom, and with whose rights they act."""

from __future__ import annotations

import json
from base64 import b64decode
from typing import Any

import msgspec

from core.api.context import RequestContext
from core.auth.identity import Identity
from core.auth.service_token import on_behalf
from tests.support.compute_harness import IMAGE, NETWORK, PROJECTS
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    store_template,
    template_of,
)


def test_who_may_only_read_gets_no_address_to_signal_at(site: OrchestrationHarness) -> None:
    """Neither from outputs nor from attributes."""
    handle = resource("OS::Heat::WaitConditionHandle")
    site.make(template_of({"where": {"get_attr": ["handle", "endpoint"]}}, handle=handle))
    for path in ("", "/outputs/where", "/resources/handle", "/resources?with_detail=1"):
        told = {
            who: str(site.stack("GET", site.path() + path, who=who).body)
            for who in ("demo", "demo:reader")
        }
        assert "rsw1." in told["demo"]
        assert "/signal/" in told["demo:reader"]
        assert "rsw1." not in told["demo:reader"]


def test_what_is_encoded_hides_no_address_from_the_search(site: OrchestrationHarness) -> None:
    """User data is nearly always in base64, also of parts that are so themselves."""
    script = {"Fn::Join": ["", ["#!/bin/sh\ncurl '", {"get_attr": ["handle", "endpoint"]}, "'\n"]]}
    once = {"Fn::Base64": script}
    template = template_of(
        {"once": once, "twice": {"Fn::Base64": {"Fn::Join": ["", ["parts:", once]]}}},
        handle=resource("OS::Heat::WaitConditionHandle"),
    )
    site.make({**template, "heat_template_version": "2013-05-23"})
    told = {
        who: [
            one["output_value"]
            for one in site.stack("GET", site.path(), who=who).body["stack"]["outputs"]
        ]
        for who in ("demo", "demo:reader")
    }
    assert b"rsw1." in b64decode(told["demo"][0])
    assert told["demo:reader"] == ["******", "******"]


def test_hidden_parameters_and_files_of_environments_stay_hidden(
    site: OrchestrationHarness,
) -> None:
    """Wherever their values came from."""
    template = template_of(one=for_test())
    template["parameters"] = {
        name: {"type": "string", "hidden": True, "default": "d"} for name in ("a", "b", "c")
    }
    files = {"more.yaml": "parameters: {a: secret}", "text": "kept"}
    environment = {"parameters": {"b": "secret"}, "parameter_defaults": {"c": "secret"}}
    site.make(template, files=files, environment_files=["more.yaml"], environment=environment)
    for path in ("", "/environment", "/files"):
        assert "secret" not in str(site.stack("GET", site.path() + path).body)
    assert site.stack("GET", f"{site.path()}/files").body == {"text": "kept"}


def test_narrow_credentials_make_no_stack(site: OrchestrationHarness) -> None:
    """A stack goes on with the rights of a member, which such a credential does not have."""
    body = {"stack_name": "one", "template": template_of(one=for_test())}
    usual = Identity(
        user_id="m" * 31 + "d",
        project_id=PROJECTS["demo"],
        user_domain_id="default",
        project_domain_id="default",
        roles=("member", "reader"),
    )
    ruled = msgspec.structs.replace(usual, access_limited=True)
    trusted = msgspec.structs.replace(usual, trust_id="t")
    for identity, status in ((ruled, 403), (trusted, 403), (usual, 201)):
        context = RequestContext(site.stackd.policy, identity)
        path = f"/orchestration/v1/{PROJECTS['demo']}/stacks"
        assert site.run(site.service.apps.ask(context, "POST", path, body))[0] == status
    store_template(site, "demo", b"heat_template_version: rocky", "t")
    named = {"template_url": "http://cloud.test:8080/demo-box/t"}
    for identity, status in ((ruled, 400), (trusted, 400), (usual, 200)):  # nor to read an object
        context = RequestContext(site.stackd.policy, identity)
        path = f"/orchestration/v1/{PROJECTS['demo']}/validate"
        assert site.run(site.service.apps.ask(context, "POST", path, named))[0] == status


def test_texts_of_other_projects_are_nobody_s(site: OrchestrationHarness) -> None:
    """An id of theirs is text like any other."""
    config = {"name": "c", "config": "#!/bin/sh\nsecret", "group": "script"}
    made = site.stack("POST", "/software_configs", config, who="other").body["software_config"]
    mime = resource("OS::Heat::MultipartMime", parts=[{"config": made["id"]}])
    site.make(template_of({"text": {"get_attr": ["mime", "config"]}}, mime=mime))
    assert made["id"] in site.told()["text"]
    assert "secret" not in site.told()["text"]


def test_a_key_pair_of_somebody_else_stays(site: OrchestrationHarness) -> None:
    """Names of key pairs are their users' own: who takes a stack over may have one of the same name."""
    site.make(template_of(key=resource("OS::Nova::KeyPair", name="mine", save_private_key=True)))
    shown = site.resources()["key"]["attributes"]
    assert shown["private_key"].startswith("-----BEGIN")
    (held,) = site.call("GET", "/os-keypairs").body["keypairs"]
    assert held["keypair"]["public_key"] == shown["public_key"]
    body = {"keypair": {"name": "mine", "public_key": shown["public_key"]}}
    assert site.call("POST", "/os-keypairs", body, who="demo:admin").status == 201
    site.stack("DELETE", site.path(), who="demo:admin")
    assert site.made()["stack_status"] == "DELETE_COMPLETE"
    for who in ("demo", "demo:admin"):
        assert len(site.call("GET", "/os-keypairs", who=who).body["keypairs"]) == 1
        site.call("DELETE", "/os-keypairs/mine", who=who)


def test_a_key_pair_may_be_a_certificate(site: OrchestrationHarness) -> None:
    """Made here, when its template has none."""
    given = {"name": "windows", "type": "x509"}
    stack = site.make(template_of(key=resource("OS::Nova::KeyPair", **given)))
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    shown = site.call("GET", "/os-keypairs/windows").body["keypair"]
    assert shown["type"] == "x509"
    assert "BEGIN CERTIFICATE" in shown["public_key"]


def test_odd_templates_are_their_users_fault(site: OrchestrationHarness) -> None:
    """Whatever has a form that nobody expects."""
    one: dict[str, Any] = for_test()
    deep: Any = "x"
    for _ in range(100):
        deep = [deep]
    odd: list[Any] = [
        template_of(one={**one, "properties": {"value": {"str_split": [",", "a", {}]}}}),
        template_of(one={**one, "properties": {"value": deep}}),
        template_of(one={**one, "properties": {"value": {"map_replace": [1, 2]}}}),
        template_of(one=for_test(wait_secs=1e999)),
        {**template_of(one=one), "parameters": {"p": {"type": "number", "default": "inf"}}},
        {**template_of(one=one), "parameters": {"p": {"type": "string", "constraints": 5}}},
        {**template_of(one=one), "outputs": {"o": 5}},
        template_of(r=resource("OS::Heat::ResourceGroup", resource_def={}, count="nan")),
        template_of(one=resource("OS::Cinder::Volume", size=1, readonly=True)),
    ]
    for template in odd:
        text = json.dumps(template)
        for path, body in (("/stacks", {"stack_name": "one"}), ("/validate", {})):
            reply = site.stack("POST", path, {**body, "template": text})
            assert reply.status == 400, (path, text[:200], reply)


def test_what_may_not_change_does_not(site: OrchestrationHarness) -> None:
    """A parameter that its template calls immutable; the others may."""
    template = template_of(one=for_test())
    template["parameters"] = {
        "a": {"type": "string", "immutable": True},
        "b": {"type": "string"},
    }
    site.make(template, parameters={"a": "1", "b": "1"})
    for name, status in (("a", 400), ("b", 202)):
        body = {"parameters": {name: "2"}}
        assert site.stack("PATCH", site.path(), body).status == status


def test_a_misspelt_attribute_is_refused_by_name(site: OrchestrationHarness) -> None:
    """In outputs and properties; of a template within, its outputs are known."""
    server = resource("OS::Neutron::Net")
    inner = json.dumps(template_of({"word": "a"}, one=for_test()))
    for asked, meant in ((["net", "statsu"], "status"), (["inner", "wrod"], "word")):
        for template in (
            template_of({"o": {"get_attr": asked}}, net=server, inner={"type": "inner.yaml"}),
            template_of(
                net=server, inner={"type": "inner.yaml"}, two=for_test(value={"get_attr": asked})
            ),
        ):
            body = {"template": template, "files": {"inner.yaml": inner}}
            reply = site.stack("POST", "/stacks", {"stack_name": "one", **body})
            assert reply.status == 400
            assert reply.body["error"]["type"] == "InvalidTemplateAttribute"
            assert f"did you mean {meant}?" in reply.body["explanation"]


def test_a_stack_acts_for_who_has_restored_it(site: OrchestrationHarness) -> None:
    """The template of a snapshot is another's by then: it is not worked on with the rights of who kept the stack."""
    body = {"stack_name": "one", "template": template_of(one=for_test())}
    assert site.stack("POST", "/stacks", body, who="demo:admin").status == 201
    site.finish()
    path = f"{site.path()}/snapshots"
    taken = site.stack("POST", path, {}, who="demo:admin").body["id"]
    site.finish()
    site.change(template_of(one=for_test(value="b")))
    assert site.seen_stack()["stack_owner"] == "demo"
    assert site.stack("POST", f"{path}/{taken}/restore", who="demo:admin").status == 202
    assert site.made()["stack_status"] == "RESTORE_COMPLETE"
    assert site.seen_stack()["stack_owner"] == "demo:admin"


def test_stacks_within_hide_what_those_around_them_do(site: OrchestrationHarness) -> None:
    """The value is in their templates and parameters by then, and in what a service says of it."""
    word, secret = {"get_param": "word"}, "sekrit-word"
    inner = template_of(one=for_test(value={"get_param": "given"}))
    inner["parameters"] = {"given": {"type": "string"}}
    file = {"type": "inner.yaml", "properties": {"given": word}}
    group = resource("OS::Heat::ResourceGroup", resource_def=for_test(value=word))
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
    site.make(template, files=files, parameters={"word": secret})
    every = site.stack("GET", "/stacks?show_nested=1").body["stacks"]
    assert len(every) == 6
    for one in every:
        path = f"/stacks/{one['stack_name']}/{one['id']}"
        for part in ("", "/template", "/environment", "/events"):
            assert secret not in str(site.stack("GET", path + part).body), (one, part)
        for action in ("DescribeStacks", "GetTemplate", "DescribeStackEvents"):
            assert secret not in str(site.aws(action, StackName=one["id"]))


def test_access_rules_are_not_passed_by_way_of_a_stack(site: OrchestrationHarness) -> None:
    """Who may only ask this API opens no console, and learns nothing of what another one has."""
    server = resource("OS::Nova::Server", flavor="f1", image=IMAGE, networks=[{"network": NETWORK}])
    site.make(template_of({"urls": {"get_attr": ["one", "console_urls"]}}, one=server))
    size = {
        "type": "string",
        "default": "none",
        "constraints": [{"custom_constraint": "nova.flavor"}],
    }
    body = {"template": template_of() | {"parameters": {"size": size}}}
    path = f"/orchestration/v1/{PROJECTS['demo']}{site.path()}"
    for is_ruled in (False, True):
        identity = msgspec.structs.replace(
            on_behalf(PROJECTS["demo"], "u"), access_limited=is_ruled
        )
        context = RequestContext(site.stackd.policy, identity)
        _, shown = site.run(site.service.apps.ask(context, "GET", path))
        assert ("token=" in str(shown)) != is_ruled
        status, _ = site.run(site.service.apps.ask(context, "PUT", f"{path}/preview", body))
        assert status == (200 if is_ruled else 400)
        asked = {"template": template_of(), "converge": True}
        status, _ = site.run(site.service.apps.ask(context, "PUT", f"{path}/preview", asked))
        assert status == (403 if is_ruled else 200)
