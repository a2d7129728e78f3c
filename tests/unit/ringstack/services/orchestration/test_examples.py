"""Tests of constructs found in real-world templates, each in a small template."""

from __future__ import annotations

import base64
from typing import Any

from tests.support.services.compute_harness import IMAGE
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)


def test_a_resource_may_have_the_name_of_a_parameter(harness: OrchestrationHarness) -> None:
    """A reference to the resource still creates a dependency."""
    net = resource("OS::Neutron::Net", name={"get_param": "net"})
    dependent = heat_test_resource(value={"get_resource": "net"})
    outputs = {"id": {"get_attr": ["asks", "output"]}, "name": {"get_attr": ["net", "name"]}}
    template: dict[str, Any] = template_of(outputs, asks=dependent, net=net)
    template["parameters"] = {"net": {"type": "string", "default": "inner"}}
    stack = harness.create(template)
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    net_id = harness.resources()["net"]["physical_resource_id"]
    assert harness.outputs() == {"id": net_id, "name": "inner"}


def test_group_exposes_member_attribute_paths(harness: OrchestrationHarness) -> None:
    """All attribute forms work, and the reference of a random string is its value."""
    member = heat_test_resource(attributes={"networks": {"inner": ["10.0.0.%index%"]}})
    sizes = {"min_size": 2, "max_size": 3, "desired_capacity": 2}
    part = ["networks", "inner", 0]
    outputs = {
        "list": {"get_attr": ["group", *part]},
        "map": {"get_attr": ["group", "attributes", *part]},
        "one": {"get_attr": ["group", "resource.1", *part]},
        "scaled": {"get_attr": ["scaled", "outputs_list", *part]},
        "named": {"get_attr": ["scaled", "outputs", *part]},
        "size": {"get_attr": ["scaled", "current_size"]},
        "ids": {"get_attr": ["texts", "refs"]},
        "texts": {"get_attr": ["texts", "value"]},
    }
    harness.create(
        template_of(
            outputs,
            group=resource("OS::Heat::ResourceGroup", count=2, resource_def=member),
            scaled=resource("OS::Heat::AutoScalingGroup", **sizes, resource=member),
            texts=resource(
                "OS::Heat::ResourceGroup", resource_def={"type": "OS::Heat::RandomString"}
            ),
        )
    )
    values, addresses = harness.outputs(), ["10.0.0.0", "10.0.0.1"]
    by_name = dict(zip("01", addresses, strict=True))
    assert values.pop("ids") == values.pop("texts") != [None]
    assert values == {
        "list": addresses,
        "map": by_name,
        "one": addresses[1],
        "scaled": addresses,
        "named": by_name,
        "size": 2,
    }


def test_removal_policies_remove_members_permanently(harness: OrchestrationHarness) -> None:
    """Members are selected by name or reference, and their names are not reused."""

    def template(*names: Any, mode: str = "append") -> dict[str, Any]:
        policies = [{"resource_list": list(names)}]
        properties = {"count": 2, "resource_def": {"type": "OS::Heat::RandomString"}}
        properties |= {"removal_policies": policies, "removal_policies_mode": mode}
        outputs = {
            name: {"get_attr": ["group", name]} for name in ("refs_map", "removed_rsrc_list")
        }
        return template_of(outputs, group=resource("OS::Heat::ResourceGroup", **properties))

    def update_and_list_members(*names: Any, **more: Any) -> list[str]:
        harness.change(template(*names, **more))
        return sorted(harness.outputs()["refs_map"])

    harness.create(template())
    second = harness.outputs()["refs_map"]["1"]
    assert update_and_list_members(0) == ["1", "2"]
    assert update_and_list_members(second) == ["2", "3"]
    assert harness.outputs()["removed_rsrc_list"] == ["0", "1"]
    assert update_and_list_members("0", mode="update") == ["1", "2"]


def test_instance_group_size_follows_template(harness: OrchestrationHarness) -> None:
    """Each instance uses the launch configuration and gets its `cfn-init` metadata."""

    def template(size: int) -> dict[str, Any]:
        image = {"ImageId": IMAGE, "InstanceType": "f1", "UserData": "#!/bin/sh\ncfn-init"}
        launch = resource("AWS::AutoScaling::LaunchConfiguration", **image)
        group = {"LaunchConfigurationName": {"get_resource": "launch"}, "AvailabilityZones": []}
        return template_of(
            {"addresses": {"get_attr": ["group", "InstanceList"]}},
            launch=launch | {"metadata": {"AWS::CloudFormation::Init": {"config": {}}}},
            group=resource("OS::Heat::InstanceGroup", **group, Size=size),
        )

    harness.create(template(1))
    stack = harness.change(template(2))
    assert stack["stack_status"] == "UPDATE_COMPLETE", stack["stack_status_reason"]
    servers = harness.call("GET", "/servers/detail").body["servers"]
    addresses = {entry["addr"] for server in servers for entry in server["addresses"]["private"]}
    assert set(harness.outputs()["addresses"].split(",")) == addresses
    assert len(addresses) == 2
    text = base64.b64decode(harness.show(servers[0]["id"])["OS-EXT-SRV-ATTR:user_data"]).decode()
    assert "cfn-init-data" in text
    assert "#!/bin/sh\ncfn-init" in text


def test_outputs_include_addresses_added_after_server_creation(
    harness: OrchestrationHarness,
) -> None:
    """The floating IP is associated when the server is already running."""
    external = {"name": "outer", "router:external": True}
    response = harness.admin("POST", "/networks", {"network": external}, prefix="/network/v2.0")
    external_id = response.body["network"]["id"]
    subnet = {"network_id": external_id, "ip_version": 4, "cidr": "192.0.2.0/24"}
    harness.admin("POST", "/subnets", {"subnet": subnet}, prefix="/network/v2.0")
    inside = {"get_resource": "inside"}
    interface = {"router": {"get_resource": "router"}, "subnet": {"get_resource": "subnet"}}
    port = {"get_attr": ["server", "addresses", inside, 0, "port"]}
    harness.create(
        template_of(
            {"all": {"get_attr": ["server", "networks", inside]}},
            inside=resource("OS::Neutron::Net"),
            subnet=resource("OS::Neutron::Subnet", network=inside, cidr="10.9.0.0/24"),
            router=resource("OS::Neutron::Router", external_gateway_info={"network": external_id}),
            leg=resource("OS::Neutron::RouterInterface", **interface),
            server=resource(
                "OS::Nova::Server", flavor="f1", image=IMAGE, networks=[{"network": inside}]
            ),
            address=resource("OS::Neutron::FloatingIP", floating_network=external_id, port_id=port),
        )
    )
    assert [address.rpartition(".")[0] for address in harness.outputs()["all"]] == [
        "10.9.0",
        "192.0.2",
    ]


def test_subnet_takes_its_range_from_a_pool(harness: OrchestrationHarness) -> None:
    """The pool can grow, and a shared pool requires an administrator."""

    def template(*prefixes: str, **more: Any) -> dict[str, Any]:
        pool = resource("OS::Neutron::SubnetPool", prefixes=list(prefixes), **more)
        references = {"network": {"get_resource": "net"}, "subnetpool": {"get_resource": "pool"}}
        return template_of(
            {"range": {"get_attr": ["subnet", "cidr"]}},
            pool=pool,
            net=resource("OS::Neutron::Net"),
            subnet=resource("OS::Neutron::Subnet", prefixlen=24, **references),
        )

    harness.create(template("10.40.0.0/16"))
    assert harness.outputs() == {"range": "10.40.0.0/24"}
    stack = harness.change(template("10.40.0.0/16", "10.41.0.0/16"))
    assert stack["stack_status"] == "UPDATE_COMPLETE", stack["stack_status_reason"]
    stack = harness.create(template("10.42.0.0/16", shared=True), "two")
    assert "only an administrator" in stack["stack_status_reason"]


def test_delay_waits_on_create_only(harness: OrchestrationHarness) -> None:
    started_us = harness.env.wall_us()
    harness.create(template_of(delay=resource("OS::Heat::Delay", min_wait=100, max_jitter=10)))
    assert harness.env.wall_us() - started_us >= 100_000_000
    harness.stack("DELETE", harness.path())
    harness.reconcile()
    assert harness.show_stack()["stack_status"] == "DELETE_COMPLETE"


def test_update_wait_condition_handle_is_replaced_on_each_update(
    harness: OrchestrationHarness,
) -> None:
    """The handle gets a new URL even if nothing else changed."""
    handle = resource("OS::Heat::UpdateWaitConditionHandle")
    template = template_of({"where": {"get_resource": "handle"}}, handle=handle)
    harness.create(template)
    before = harness.outputs()["where"]
    assert "/signal/" in before
    assert harness.change(template)["stack_status"] == "UPDATE_COMPLETE"
    assert harness.outputs()["where"] != before


def test_instance_without_subnet_avoids_stack_networks(
    harness: OrchestrationHarness,
) -> None:
    """This mimics the default VPC. The Compute API alone could not choose a network."""
    subnet = resource("OS::Neutron::Subnet", network={"get_resource": "net"}, cidr="10.9.0.0/24")
    server = resource("AWS::EC2::Instance", ImageId=IMAGE, InstanceType="f1")
    server["depends_on"] = "subnet"
    stack = harness.create(
        template_of(net=resource("OS::Neutron::Net"), subnet=subnet, server=server)
    )
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    server_detail = harness.show(harness.resources()["server"]["physical_resource_id"])
    assert list(server_detail["addresses"]) == ["private"]


def test_ambiguous_default_vpc_error_lists_the_networks(
    harness: OrchestrationHarness,
) -> None:
    """The Compute API's error requests a "Network ID", which a template cannot supply."""
    net = resource("OS::Neutron::Net", name="other")
    subnet = resource("OS::Neutron::Subnet", network={"get_resource": "net"}, cidr="10.9.0.0/24")
    harness.create(template_of(net=net, subnet=subnet))
    other = harness.resources()["net"]["physical_resource_id"]
    assert harness.stack("DELETE", f"{harness.path()}/abandon").status == 200
    server = resource("AWS::EC2::Instance", ImageId=IMAGE, InstanceType="f1")
    reason = harness.create(template_of(server=server))["stack_status_reason"]
    assert harness.call("DELETE", f"/networks/{other}", prefix="/network/v2.0").status == 204
    assert reason.endswith("several networks could be the default VPC: other, private")
