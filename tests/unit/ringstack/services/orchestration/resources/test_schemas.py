"""Tests that each property in Heat's schemas either works or is rejected by name."""

from __future__ import annotations

import base64
import contextlib
from typing import Any

import pytest

from authd.credential.access_keys import get_key_holder
from core.sql import rows
from ringstack.services.orchestration.db.stacks import RESOURCES
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.registry import RESOURCE_TYPES
from ringstack.services.orchestration.template.resolver import UNKNOWN
from tests.support.services.compute_harness import NETWORK, PROJECTS
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    call_service,
    resource,
    template_of,
)
from tests.unit.ringstack.services.orchestration.stack_operations import completed_ids
from tests.unit.ringstack.services.orchestration.templates import NEUTRON_PREFIX, server


@pytest.mark.parametrize(
    ("candidate", "words"),
    [
        (resource("OS::Neutron::Net", qos_policy="gold"), "qos_policy is not supported"),
        (resource("OS::Neutron::Port"), "network or network_id not assigned"),
        (resource("OS::Neutron::Port", network="a", network_id="b"), "at the same time"),
        (
            resource("OS::Neutron::Port", network="a", fixed_ips=[{"ip_adress": "x"}]),
            "mean ip_address",
        ),
        (
            resource("OS::Neutron::SecurityGroup", rules=[{"port_range_max": 70_000}]),
            r"rules[0].port_range_max: 70000 is out of range",
        ),
        (resource("OS::Heat::Value", value="x", type="number"), "not a number"),
        (resource("AWS::SQS::Queue", KmsMasterKeyId="k"), "KmsMasterKeyId is not supported"),
        (resource("AWS::SNS::Subscription", TopicArn="t", Protocol="sms", Endpoint="1"), "sms"),
        (resource("OS::Zaqar::MistralTrigger"), "MistralTrigger) is not supported"),
        (
            resource("OS::Heat::SoftwareConfig", inputs=[{"name": "a", "replace_on_change": True}]),
            "replace_on_change is not supported",
        ),
        (server(networks=[{"port": "p"}], security_groups=["web"]), "at the same time"),
        (server(networks=[{"allocate_network": "none"}, {"network": "a"}]), "allocate_network"),
        (server(block_device_mapping=[{"device_name": "vda", "volume": "v"}]), "mean volume_id"),
    ],
)
def test_properties_that_would_be_ignored_are_rejected(
    harness: OrchestrationHarness, candidate: Any, words: str
) -> None:
    body = {"stack_name": "one", "template": template_of(one=candidate)}
    for path in ("/stacks", "/stacks/preview"):
        reply = harness.stack("POST", path, body)
        assert reply.status == 400
        assert words in reply.body["error"]["message"]
    validation = harness.stack("POST", "/validate", body).body
    assert words in str(validation.get("Warnings") or validation["error"]["message"])


@pytest.mark.parametrize("name", RESOURCE_TYPES)
def test_any_property_may_be_unresolved(name: str) -> None:
    """No type may crash on an UNKNOWN property, list item or map value."""
    resource_type = RESOURCE_TYPES[name]
    schemas = resource_type.template_properties or resource_type.properties
    required = {key: UNKNOWN for key, schema in schemas.items() if schema.required}
    for key, schema in schemas.items():
        inner = {"list": [UNKNOWN], "map": dict.fromkeys(schema.parts or "a", UNKNOWN)}
        for value in (UNKNOWN, inner.get(schema.kind)):
            with contextlib.suppress(TemplateFault):
                resource_type.validate_properties({**required, key: value}, "here")


def test_rule_without_protocol_allows_only_tcp(harness: OrchestrationHarness) -> None:
    """The AWS protocol -1 still allows all protocols."""
    group = {"get_resource": "group"}
    template = template_of(
        group=resource("OS::Neutron::SecurityGroup", stateful=False),
        rule=resource("OS::Neutron::SecurityGroupRule", security_group=group),
        every=resource("AWS::EC2::SecurityGroupIngress", GroupId=group, IpProtocol="-1"),
    )
    physical_ids = completed_ids(harness, harness.create(template))
    security_group = call_service(
        harness, "GET", f"{NEUTRON_PREFIX}/security-groups/{physical_ids['group']}"
    )["security_group"]
    protocols = {rule["id"]: rule["protocol"] for rule in security_group["security_group_rules"]}
    assert (protocols[physical_ids["rule"]], protocols[physical_ids["every"]]) == ("tcp", None)
    assert security_group["stateful"] is False


def test_value_resource_converts_to_its_declared_type(harness: OrchestrationHarness) -> None:
    definition = resource("OS::Heat::Value", value="a,b", type="comma_delimited_list")
    harness.create(template_of({"one": {"get_attr": ["one", "value"]}}, one=definition))
    assert harness.outputs() == {"one": ["a", "b"]}


def test_optional_server_properties_are_applied(harness: OrchestrationHarness) -> None:
    """These include non-string metadata, files, tags, volume types and group rules."""
    disk = {"volume_size": "1", "volume_type": "__DEFAULT__", "delete_on_termination": "true"}
    template = template_of(
        plain=server(metadata={"n": 1, "l": ["a"]}, personality={"/etc/motd": "hello"}),
        alone=server(networks=[{"allocate_network": "none"}]),
        tagged=server(networks=[{"network": NETWORK, "tag": "in"}], block_device_mapping_v2=[disk]),
        group=resource("OS::Nova::ServerGroup", rules={"max_server_per_host": 2}),
    )
    physical_ids = completed_ids(harness, harness.create(template))
    assert harness.show(physical_ids["plain"])["metadata"] == {"n": "1", "l": '["a"]'}
    assert harness.show(physical_ids["alone"])["addresses"] == {}
    (interface,) = harness.call("GET", f"/servers/{physical_ids['tagged']}/os-interface").body[
        "interfaceAttachments"
    ]
    assert interface["tag"] == "in"
    group = harness.call("GET", f"/os-server-groups/{physical_ids['group']}").body["server_group"]
    assert group["rules"] == {"max_server_per_host": 2}


def test_swap_and_ephemeral_disks_come_from_the_flavor(identity: OrchestrationHarness) -> None:
    """They are local disks, which are deleted with the server."""
    harness, sizes = identity, {"ram": 64, "vcpus": 1, "disk": 1, "swap": 1024, "ephemeral": 1}
    disks = [{"swap_size": 512}, {"ephemeral_size": 1}]
    template = template_of(
        size=resource("OS::Nova::Flavor", **sizes),
        one=server(flavor={"get_resource": "size"}, block_device_mapping_v2=disks),
    )
    physical_ids = completed_ids(harness, harness.create(template, who="demo:admin"))
    assert harness.show(physical_ids["one"])["os-extended-volumes:volumes_attached"] == []


def test_new_user_data_rebuilds_server_with_rebuild_policy(harness: OrchestrationHarness) -> None:
    def template(text: str) -> dict[str, Any]:
        properties = {"user_data_update_policy": "REBUILD", "user_data_format": "RAW"}
        return template_of(one=server(user_data=text, **properties))

    physical_ids = completed_ids(harness, harness.create(template("a")))
    assert completed_ids(harness, harness.change(template("b"))) == physical_ids
    assert base64.b64decode(harness.show(physical_ids["one"])["OS-EXT-SRV-ATTR:user_data"]) == b"b"


def test_port_fixed_ips_can_be_removed_and_restored(harness: OrchestrationHarness) -> None:
    net = {"get_resource": "net"}
    subnet = resource("OS::Neutron::Subnet", network=net, cidr="10.9.0.0/24")

    def template(**more: Any) -> dict[str, Any]:
        port = resource("OS::Neutron::Port", network=net, **more)
        outputs = {name: {"get_attr": ["port", name]} for name in ("fixed_ips", "network")}
        return template_of(outputs, port=port, net=resource("OS::Neutron::Net"), subnet=subnet)

    physical_ids = completed_ids(harness, harness.create(template()))
    assert harness.outputs()["network"]["id"] == physical_ids["net"]
    for more, count in (({"no_fixed_ips": True}, 0), ({}, 1)):
        assert completed_ids(harness, harness.change(template(**more))) == physical_ids
        assert len(harness.outputs()["fixed_ips"]) == count
    assert (
        completed_ids(harness, harness.change(template(replacement_policy="REPLACE_ALWAYS")))
        != physical_ids
    )


def test_network_for_another_project_requires_an_administrator(
    harness: OrchestrationHarness,
) -> None:
    template = template_of(net=resource("OS::Neutron::Net", tenant_id=PROJECTS["other"]))
    assert "only an administrator" in harness.create(template, "two")["stack_status_reason"]
    network_id = completed_ids(harness, harness.create(template, who="demo:admin"))["net"]
    path = f"{NEUTRON_PREFIX}/networks/{network_id}"
    assert call_service(harness, "GET", path)["network"]["project_id"] == PROJECTS["other"]
    assert harness.delete(who="demo:admin") == "DELETE_COMPLETE"
    assert call_service(harness, "GET", path) == 404


def test_extra_routes_and_port_forwardings_are_created_and_updated(
    harness: OrchestrationHarness,
) -> None:
    """The router's gateway is in a subnet referenced by name."""

    def template(number: int) -> dict[str, Any]:
        outer, net, router = ({"get_resource": name} for name in ("outer", "net", "router"))
        gateway = {"network": outer, "external_fixed_ips": [{"subnet": "far"}]}
        forward = {"internal_ip_address": "10.9.0.9", "external_port": number, "protocol": "tcp"}
        route = {"destination": "10.8.0.0/24", "nexthop": "10.9.0.9"}
        return template_of(
            outer=resource("OS::Neutron::Net", value_specs={"router:external": True}),
            far=resource("OS::Neutron::Subnet", network=outer, cidr="198.51.100.0/24", name="far"),
            net=resource("OS::Neutron::Net"),
            near=resource("OS::Neutron::Subnet", network=net, cidr="10.9.0.0/24"),
            router=resource("OS::Neutron::Router", external_gateway_info=gateway),
            leg=resource(
                "OS::Neutron::RouterInterface", router=router, subnet={"get_resource": "near"}
            ),
            port=resource("OS::Neutron::Port", network=net, fixed_ips=[{"ip_address": "10.9.0.9"}]),
            address=resource("OS::Neutron::FloatingIP", floating_network=outer),
            route=resource("OS::Neutron::ExtraRoute", router_id=router, **route),
            forward=resource(
                "OS::Neutron::FloatingIPPortForward",
                floating_ip={"get_resource": "address"},
                internal_port={"get_resource": "port"},
                **forward,
            ),
        )

    physical_ids = completed_ids(harness, harness.create(template(80), who="demo:admin"))
    assert completed_ids(harness, harness.change(template(81), who="demo:admin")) == physical_ids
    assert (
        len(
            call_service(harness, "GET", f"{NEUTRON_PREFIX}/routers/{physical_ids['router']}")[
                "router"
            ]["routes"]
        )
        == 1
    )
    path = f"{NEUTRON_PREFIX}/floatingips/{physical_ids['address']}/port_forwardings"
    (forwarding,) = call_service(harness, "GET", path)["port_forwardings"]
    assert (forwarding["external_port"], forwarding["internal_port"]) == (81, 81)


def test_stack_id_output_overrides_the_nested_stack_reference(
    harness: OrchestrationHarness,
) -> None:
    files = {"i.yaml": "heat_template_version: rocky\noutputs: {'OS::stack_id': {value: mine}}"}
    harness.create(template_of({"it": {"get_resource": "it"}}, it={"type": "i.yaml"}), files=files)
    assert harness.outputs() == {"it": "mine"}


def test_console_urls_are_generated_per_request(harness: OrchestrationHarness) -> None:
    """They are never stored, and readers do not get them."""
    urls = {"get_attr": ["one", "console_urls"]}
    harness.create(template_of({"all": urls}, one=server()))
    first, second = (harness.outputs()["all"] for _ in range(2))
    assert "token=" in first["serial"]
    assert first["novnc"] != second["novnc"]
    assert "token" not in str(
        harness.stack("GET", harness.path(), who="demo:reader").body["stack"]["outputs"]
    )
    assert "console_urls" not in harness.resources()["one"]["attributes"]
    template = template_of(one=server(), kept=resource("OS::Heat::Value", value=urls))
    assert harness.stack("POST", "/validate", {"template": template}).status == 400


def test_iam_access_key_follows_template_and_stack_lifetime(identity: OrchestrationHarness) -> None:
    """The key works only while active and while its stack exists. Members cannot create one."""
    harness = identity

    def template(**more: Any) -> dict[str, Any]:
        key = resource("AWS::IAM::AccessKey", UserName={"get_resource": "user"}, **more)
        outputs = {"secret": {"get_attr": ["key", "SecretAccessKey"]}}
        return template_of(outputs, user=resource("AWS::IAM::User"), key=key)

    def key_holder(key: str) -> Any:
        assert harness.authority is not None
        return harness.run(get_key_holder(harness.authority, key, ""))

    assert "only an administrator" in harness.create(template(), "two")["stack_status_reason"]
    first = completed_ids(harness, harness.create(template(), who="demo:admin"))["key"]
    assert key_holder(first).secret == harness.outputs()["secret"]
    path = f"/stacks/one/{harness.show_stack('one')['id']}"
    for part in ("", "/outputs/secret", "/resources/key"):
        read = harness.stack("GET", path + part, who="demo:reader")
        assert (read.status, key_holder(first).secret in str(read.body)) == (200, False)
    assert (
        completed_ids(harness, harness.change(template(Status="Inactive"), who="demo:admin"))["key"]
        == first
    )
    assert key_holder(first) is None
    second = completed_ids(harness, harness.change(template(Serial=2), who="demo:admin"))["key"]
    assert key_holder(second).secret == harness.outputs()["secret"]
    assert harness.delete(who="demo:admin") == "DELETE_COMPLETE"
    assert key_holder(second) is None
    assert harness.run(harness.iam(PROJECTS["demo"], "someone", "ListUsers", {}))["Users"] == []


def test_structured_config_may_be_a_list(harness: OrchestrationHarness) -> None:
    """Chef configurations are lists."""
    config = resource("OS::Heat::StructuredConfig", config=["recipe[a]"])
    harness.create(template_of({"it": {"get_attr": ["config", "config"]}}, config=config))
    assert harness.outputs() == {"it": ["recipe[a]"]}


def store_legacy_row(
    harness: OrchestrationHarness, name: str, data: Any = None, **properties: Any
) -> None:
    """Rewrite a resource row as an earlier release stored it."""

    async def write() -> None:
        async with harness.database.write() as db:
            (row,) = await rows.filter_by(db, RESOURCES, name=name)
            columns = {"properties": row["properties"] | properties, "data": data or {}}
            await rows.update(db, RESOURCES, row["id"], columns)

    harness.run(write())


def test_unconverted_stored_properties_are_not_a_change(harness: OrchestrationHarness) -> None:
    """Adding types for nested properties to a schema must not replace a server."""
    disks = [{"volume_size": "1", "delete_on_termination": "true"}]
    template = template_of(one=server(block_device_mapping_v2=disks))
    physical_ids = completed_ids(harness, harness.create(template))
    store_legacy_row(harness, "one", {"ports": []}, block_device_mapping_v2=disks)
    assert completed_ids(harness, harness.change(template)) == physical_ids


def test_flavor_access_is_revoked_from_unrecorded_projects(
    identity: OrchestrationHarness,
) -> None:
    def template(*tenants: str) -> dict[str, Any]:
        properties = {"ram": 64, "vcpus": 1, "is_public": False, "tenants": list(tenants)}
        return template_of(size=resource("OS::Nova::Flavor", **properties))

    harness = identity
    physical_ids = completed_ids(harness, harness.create(template("demo"), who="demo:admin"))
    store_legacy_row(harness, "size")
    assert (
        completed_ids(harness, harness.change(template("home"), who="demo:admin")) == physical_ids
    )
    access_list = call_service(
        harness, "GET", f"/compute/v2.1/flavors/{physical_ids['size']}/os-flavor-access"
    )
    assert [access["tenant_id"] for access in access_list["flavor_access"]] == [PROJECTS["demo"]]
