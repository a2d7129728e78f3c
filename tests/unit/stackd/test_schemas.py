"""Properties as Heat's schemas have them: each does what it says, or is refused by its name."""

from __future__ import annotations

import base64
import contextlib
from typing import Any

import pytest

from authd.credential.access_keys import holder_of
from core.sql import rows
from stackd.db.stacks import RESOURCES
from stackd.fault import TemplateFault
from stackd.resources.registry import KINDS
from stackd.template.functions import UNKNOWN
from tests.support.compute_harness import IMAGE, NETWORK, PROJECTS
from tests.support.orchestration_harness import OrchestrationHarness, ask, resource, template_of

NETWORKS = "/network/v2.0"


def server(**more: Any) -> dict[str, Any]:
    """A small one."""
    given = {"flavor": "f1", "image": IMAGE, "networks": [{"network": NETWORK}], **more}
    return resource("OS::Nova::Server", **given)


def ids(site: OrchestrationHarness, stack: dict[str, Any]) -> dict[str, str]:
    """What each resource stands for, in a stack that is well."""
    assert stack["stack_status"].endswith("_COMPLETE"), stack["stack_status_reason"]
    held = site.resources(stack["stack_name"])
    return {name: one["physical_resource_id"] for name, one in held.items()}


@pytest.mark.parametrize(
    ("one", "words"),
    [
        (resource("OS::Neutron::Net", qos_policy="gold"), "qos_policy is not built"),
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
        (resource("OS::Heat::WaitConditionHandle", signal_transport="ZAQAR_SIGNAL"), "ZAQAR"),
        (
            resource("OS::Heat::SoftwareConfig", inputs=[{"name": "a", "replace_on_change": True}]),
            "replace_on_change is not built",
        ),
        (server(networks=[{"port": "p"}], security_groups=["web"]), "at the same time"),
        (server(networks=[{"allocate_network": "none"}, {"network": "a"}]), "allocate_network"),
        (server(block_device_mapping=[{"device_name": "vda", "volume": "v"}]), "mean volume_id"),
    ],
)
def test_what_would_be_left_out_is_refused(
    site: OrchestrationHarness, one: Any, words: str
) -> None:
    body = {"stack_name": "one", "template": template_of(one=one)}
    for path in ("/stacks", "/stacks/preview"):
        reply = site.stack("POST", path, body)
        assert reply.status == 400
        assert words in reply.body["error"]["message"]
    judged = site.stack("POST", "/validate", body).body
    assert words in str(judged.get("Warnings") or judged["error"]["message"])


@pytest.mark.parametrize("name", KINDS)
def test_any_property_may_be_known_later(name: str) -> None:
    """Whole, or an item or part of it: no type stumbles over that."""
    kind = KINDS[name]
    known = kind.words or kind.properties
    needed = {key: UNKNOWN for key, one in known.items() if one.required}
    for key, one in known.items():
        inner = {"list": [UNKNOWN], "map": dict.fromkeys(one.parts or "a", UNKNOWN)}
        for value in (UNKNOWN, inner.get(one.kind)):
            with contextlib.suppress(TemplateFault):
                kind.checked({**needed, key: value}, "here")


def test_a_rule_without_protocol_opens_tcp_alone(site: OrchestrationHarness) -> None:
    """Amazon's -1 is still all of them."""
    group = {"get_resource": "group"}
    template = template_of(
        group=resource("OS::Neutron::SecurityGroup", stateful=False),
        rule=resource("OS::Neutron::SecurityGroupRule", security_group=group),
        every=resource("AWS::EC2::SecurityGroupIngress", GroupId=group, IpProtocol="-1"),
    )
    made = ids(site, site.make(template))
    seen = ask(site, "GET", f"{NETWORKS}/security-groups/{made['group']}")["security_group"]
    protocols = {one["id"]: one["protocol"] for one in seen["security_group_rules"]}
    assert (protocols[made["rule"]], protocols[made["every"]]) == ("tcp", None)
    assert seen["stateful"] is False


def test_values_have_the_type_that_is_named(site: OrchestrationHarness) -> None:
    one = resource("OS::Heat::Value", value="a,b", type="comma_delimited_list")
    site.make(template_of({"one": {"get_attr": ["one", "value"]}}, one=one))
    assert site.told() == {"one": ["a", "b"]}


def test_what_servers_may_be_given(site: OrchestrationHarness) -> None:
    """Metadata that is no text, files, no network, tagged interfaces, disks of a type, a group with rules."""
    disk = {"volume_size": "1", "volume_type": "__DEFAULT__", "delete_on_termination": "true"}
    template = template_of(
        plain=server(metadata={"n": 1, "l": ["a"]}, personality={"/etc/motd": "hello"}),
        alone=server(networks=[{"allocate_network": "none"}]),
        tagged=server(networks=[{"network": NETWORK, "tag": "in"}], block_device_mapping_v2=[disk]),
        group=resource("OS::Nova::ServerGroup", rules={"max_server_per_host": 2}),
    )
    made = ids(site, site.make(template))
    assert site.show(made["plain"])["metadata"] == {"n": "1", "l": '["a"]'}
    assert site.show(made["alone"])["addresses"] == {}
    (interface,) = site.call("GET", f"/servers/{made['tagged']}/os-interface").body[
        "interfaceAttachments"
    ]
    assert interface["tag"] == "in"
    group = site.call("GET", f"/os-server-groups/{made['group']}").body["server_group"]
    assert group["rules"] == {"max_server_per_host": 2}


def test_swap_and_scratch_disks_are_the_flavors(identity: OrchestrationHarness) -> None:
    """They go with their server."""
    site, sizes = identity, {"ram": 64, "vcpus": 1, "disk": 1, "swap": 1024, "ephemeral": 1}
    disks = [{"swap_size": 512}, {"ephemeral_size": 1}]
    template = template_of(
        size=resource("OS::Nova::Flavor", **sizes),
        one=server(flavor={"get_resource": "size"}, block_device_mapping_v2=disks),
    )
    made = ids(site, site.make(template, who="demo:admin"))
    assert site.show(made["one"])["os-extended-volumes:volumes_attached"] == []


def test_new_user_data_rebuilds_a_server_that_says_so(site: OrchestrationHarness) -> None:
    def template(text: str) -> dict[str, Any]:
        given = {"user_data_update_policy": "REBUILD", "user_data_format": "RAW"}
        return template_of(one=server(user_data=text, **given))

    made = ids(site, site.make(template("a")))
    assert ids(site, site.change(template("b"))) == made
    assert base64.b64decode(site.show(made["one"])["OS-EXT-SRV-ATTR:user_data"]) == b"b"


def test_a_port_loses_its_addresses_and_gets_one_again(site: OrchestrationHarness) -> None:
    net = {"get_resource": "net"}
    subnet = resource("OS::Neutron::Subnet", network=net, cidr="10.9.0.0/24")

    def template(**more: Any) -> dict[str, Any]:
        port = resource("OS::Neutron::Port", network=net, **more)
        told = {name: {"get_attr": ["port", name]} for name in ("fixed_ips", "network")}
        return template_of(told, port=port, net=resource("OS::Neutron::Net"), subnet=subnet)

    made = ids(site, site.make(template()))
    assert site.told()["network"]["id"] == made["net"]
    for more, count in (({"no_fixed_ips": True}, 0), ({}, 1)):
        assert ids(site, site.change(template(**more))) == made
        assert len(site.told()["fixed_ips"]) == count
    assert ids(site, site.change(template(replacement_policy="REPLACE_ALWAYS"))) != made


def test_a_network_for_another_project_is_an_administrators(site: OrchestrationHarness) -> None:
    template = template_of(net=resource("OS::Neutron::Net", tenant_id=PROJECTS["other"]))
    assert "only an administrator" in site.make(template, "two")["stack_status_reason"]
    path = f"{NETWORKS}/networks/{ids(site, site.make(template, who='demo:admin'))['net']}"
    assert ask(site, "GET", path)["network"]["project_id"] == PROJECTS["other"]
    assert site.delete(who="demo:admin") == "DELETE_COMPLETE"
    assert ask(site, "GET", path) == 404


def test_routes_and_forwarded_ports(site: OrchestrationHarness) -> None:
    """Behind a gateway in a subnet that is named."""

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

    made = ids(site, site.make(template(80), who="demo:admin"))
    assert ids(site, site.change(template(81), who="demo:admin")) == made
    assert len(ask(site, "GET", f"{NETWORKS}/routers/{made['router']}")["router"]["routes"]) == 1
    path = f"{NETWORKS}/floatingips/{made['address']}/port_forwardings"
    (one,) = ask(site, "GET", path)["port_forwardings"]
    assert (one["external_port"], one["internal_port"]) == (81, 81)


def test_a_template_says_what_stands_for_it(site: OrchestrationHarness) -> None:
    """By its output OS::stack_id."""
    files = {"i.yaml": "heat_template_version: rocky\noutputs: {'OS::stack_id': {value: mine}}"}
    site.make(template_of({"it": {"get_resource": "it"}}, it={"type": "i.yaml"}), files=files)
    assert site.told() == {"it": "mine"}


def test_consoles_are_opened_for_who_asks(site: OrchestrationHarness) -> None:
    """Anew each time, not for a reader, and never kept."""
    urls = {"get_attr": ["one", "console_urls"]}
    site.make(template_of({"all": urls}, one=server()))
    first, second = (site.told()["all"] for _ in range(2))
    assert "token=" in first["serial"]
    assert first["novnc"] != second["novnc"]
    assert "token" not in str(
        site.stack("GET", site.path(), who="demo:reader").body["stack"]["outputs"]
    )
    assert "console_urls" not in site.resources()["one"]["attributes"]
    template = template_of(one=server(), kept=resource("OS::Heat::Value", value=urls))
    assert site.stack("POST", "/validate", {"template": template}).status == 400


def test_a_user_of_buckets_and_its_key(identity: OrchestrationHarness) -> None:
    """The key signs while it is active, and no longer than its stack is there; a member has neither."""
    site = identity

    def template(**more: Any) -> dict[str, Any]:
        key = resource("AWS::IAM::AccessKey", UserName={"get_resource": "user"}, **more)
        told = {"secret": {"get_attr": ["key", "SecretAccessKey"]}}
        return template_of(told, user=resource("AWS::IAM::User"), key=key)

    def holder(key: str) -> Any:
        assert site.authority is not None
        return site.run(holder_of(site.authority, key, ""))

    assert "only an administrator" in site.make(template(), "two")["stack_status_reason"]
    first = ids(site, site.make(template(), who="demo:admin"))["key"]
    assert holder(first).secret == site.told()["secret"]
    path = f"/stacks/one/{site.seen_stack('one')['id']}"
    for part in ("", "/outputs/secret", "/resources/key"):
        read = site.stack("GET", path + part, who="demo:reader")
        assert (read.status, holder(first).secret in str(read.body)) == (200, False)
    assert ids(site, site.change(template(Status="Inactive"), who="demo:admin"))["key"] == first
    assert holder(first) is None
    second = ids(site, site.change(template(Serial=2), who="demo:admin"))["key"]
    assert holder(second).secret == site.told()["secret"]
    assert site.delete(who="demo:admin") == "DELETE_COMPLETE"
    assert holder(second) is None
    assert site.run(site.iam(PROJECTS["demo"], "someone", "ListUsers", {}))["Users"] == []


def test_a_structured_configuration_may_be_a_list(site: OrchestrationHarness) -> None:
    """Chef's are."""
    config = resource("OS::Heat::StructuredConfig", config=["recipe[a]"])
    site.make(template_of({"it": {"get_attr": ["config", "config"]}}, config=config))
    assert site.told() == {"it": ["recipe[a]"]}


def keep_as(site: OrchestrationHarness, name: str, data: Any = None, **properties: Any) -> None:
    """Write a resource down as an earlier version did."""

    async def write() -> None:
        async with site.database.write() as db:
            (row,) = await rows.filter_by(db, RESOURCES, name=name)
            columns = {"properties": row["properties"] | properties, "data": data or {}}
            await rows.update(db, RESOURCES, row["id"], columns)

    site.run(write())


def test_what_was_kept_as_it_was_written_is_the_same(site: OrchestrationHarness) -> None:
    """A schema that has learnt the types of parts replaces no server for that."""
    disks = [{"volume_size": "1", "delete_on_termination": "true"}]
    template = template_of(one=server(block_device_mapping_v2=disks))
    made = ids(site, site.make(template))
    keep_as(site, "one", {"ports": []}, block_device_mapping_v2=disks)
    assert ids(site, site.change(template)) == made


def test_a_flavor_is_taken_from_projects_that_nobody_has_noted(
    identity: OrchestrationHarness,
) -> None:
    def template(*tenants: str) -> dict[str, Any]:
        given = {"ram": 64, "vcpus": 1, "is_public": False, "tenants": list(tenants)}
        return template_of(size=resource("OS::Nova::Flavor", **given))

    site = identity
    made = ids(site, site.make(template("demo"), who="demo:admin"))
    keep_as(site, "size")
    assert ids(site, site.change(template("home"), who="demo:admin")) == made
    held = ask(site, "GET", f"/compute/v2.1/flavors/{made['size']}/os-flavor-access")
    assert [one["tenant_id"] for one in held["flavor_access"]] == [PROJECTS["demo"]]
