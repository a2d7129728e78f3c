"""Types that stand for things of other services: what a template says is what is there, also after it has changed."""

from __future__ import annotations

import base64
from typing import Any

from stackd.resources.registry import KINDS
from stackd.template.definition import CONSOLES
from stackd.template.user_data import as_script
from tests.support.compute_harness import IMAGE, NETWORK
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    template_of,
)

OTHER_IMAGE = "11111111-0000-4000-8000-000000000002"


def ask(site: OrchestrationHarness, path: str) -> Any:
    """What the Networking API has there."""
    return site.call("GET", path, prefix="/network/v2.0").body


def ids(site: OrchestrationHarness) -> dict[str, str]:
    """What each resource stands for."""
    return {name: one["physical_resource_id"] for name, one in site.resources().items()}


def server(**more: Any) -> dict[str, Any]:
    """A small one."""
    given = {"flavor": "f1", "image": IMAGE, "networks": [{"network": NETWORK}], **more}
    return resource("OS::Nova::Server", **given)


def test_what_a_template_does_not_say_any_more_is_taken_back(site: OrchestrationHarness) -> None:
    """Pairs, tags, groups, rules, names."""

    def template(group: Any, **port: Any) -> dict[str, Any]:
        return template_of(
            group=resource("OS::Neutron::SecurityGroup", **group),
            net=resource("OS::Neutron::Net"),
            port=resource("OS::Neutron::Port", network={"get_resource": "net"}, **port),
        )

    https = {"direction": "egress", "protocol": "tcp", "port_range_min": 443, "port_range_max": 443}
    groups = [{"get_resource": "group"}]
    pairs = [{"ip_address": "10.9.0.200"}]
    port = {"allowed_address_pairs": pairs, "tags": ["a"], "security_groups": groups, "name": "p"}
    site.make(template({"rules": [https]}, **port))
    before = ids(site)
    shown = ask(site, f"/ports/{before['port']}")["port"]
    assert shown["security_groups"] == [before["group"]]
    assert site.change(template({}))["stack_status"] == "UPDATE_COMPLETE"
    assert ids(site) == before
    shown = ask(site, f"/ports/{before['port']}")["port"]
    assert [shown[name] for name in ("allowed_address_pairs", "tags", "name")] == [[], [], ""]
    (default,) = ask(site, "/security-groups?name=default")["security_groups"]
    assert shown["security_groups"] == [default["id"]]
    group = ask(site, f"/security-groups/{before['group']}")["security_group"]
    rules = {(one["direction"], one["ethertype"]) for one in group["security_group_rules"]}
    assert rules == {("egress", "IPv4"), ("egress", "IPv6")}


def test_a_subnet_without_gateway(site: OrchestrationHarness) -> None:
    """`null` says so; what is not there does not."""
    net = resource("OS::Neutron::Net")
    network = {"get_resource": "net"}
    given = {"network": network, "gateway_ip": None}
    without = resource("OS::Neutron::Subnet", cidr="10.10.0.0/24", **given)
    usual = resource("OS::Neutron::Subnet", cidr="10.11.0.0/24", network=network)
    site.make(template_of(net=net, without=without, usual=usual))
    found = {name: ask(site, f"/subnets/{one}") for name, one in ids(site).items() if name != "net"}
    gateways = {name: one["subnet"]["gateway_ip"] for name, one in found.items()}
    assert gateways == {"without": None, "usual": "10.11.0.1"}


def test_a_server_gets_another_image_and_size_in_place(site: OrchestrationHarness) -> None:
    """One after the other; or another server is made, if its template says so."""
    site.images.add(OTHER_IMAGE, name="other", min_disk=1)
    site.make(template_of(server=server()))
    first = ids(site)
    changed = {"image": OTHER_IMAGE, "flavor": "f2", "name": "new", "metadata": {"a": "b"}}
    shown = site.change(template_of(server=server(**changed)))
    assert shown["stack_status"] == "UPDATE_COMPLETE", shown["stack_status_reason"]
    assert ids(site) == first
    found = site.show(first["server"])
    assert (found["image"]["id"], found["flavor"]["original_name"]) == (OTHER_IMAGE, "f2")
    assert (found["name"], found["metadata"], found["status"]) == ("new", {"a": "b"}, "ACTIVE")
    changed["image_update_policy"] = "REPLACE"
    site.change(template_of(server=server(**{**changed, "image": IMAGE})))
    assert ids(site) != first


def test_a_server_that_is_replaced_hands_on_its_port_and_disk(site: OrchestrationHarness) -> None:
    """Both can be in one server at a time."""

    def template(user_data: str) -> dict[str, Any]:
        networks = [{"port": {"get_resource": "port"}}]
        plug = {"instance_uuid": {"get_resource": "server"}, "volume_id": {"get_resource": "disk"}}
        return template_of(
            port=resource("OS::Neutron::Port", network=NETWORK),
            disk=resource("OS::Cinder::Volume", size=1),
            server=server(networks=networks, user_data=user_data),
            plug=resource("OS::Cinder::VolumeAttachment", **plug),
        )

    site.make(template("a"))
    before = ids(site)
    assert site.change(template("b"))["stack_status"] == "UPDATE_COMPLETE"
    after = ids(site)
    assert before["server"] != after["server"]
    assert (before["port"], before["disk"]) == (after["port"], after["disk"])
    path = f"/servers/{after['server']}"
    (port,) = site.call("GET", f"{path}/os-interface").body["interfaceAttachments"]
    (disk,) = site.call("GET", f"{path}/os-volume_attachments").body["volumeAttachments"]
    assert (port["port_id"], disk["volumeId"]) == (after["port"], after["disk"])


def test_a_server_boots_from_its_volume(site: OrchestrationHarness) -> None:
    """The first one, without its saying so."""
    disk = resource("OS::Cinder::Volume", size=2, image=IMAGE)
    disks = [{"volume_id": {"get_resource": "disk"}}]
    shown = site.make(
        template_of(disk=disk, server=server(image=None, block_device_mapping_v2=disks))
    )
    assert shown["stack_status"] == "CREATE_COMPLETE", shown["stack_status_reason"]


def test_a_server_has_its_outer_address_and_tags(site: OrchestrationHarness) -> None:
    """And tells its addresses by the network's id as well. A guest reads its data once: other data may mean another server, or nothing."""
    outer = {"name": "outer", "router:external": True}
    made = site.admin("POST", "/networks", {"network": outer}, prefix="/network/v2.0")
    outside = made.body["network"]["id"]
    subnet = {"network_id": outside, "ip_version": 4, "cidr": "192.0.2.0/24"}
    site.admin("POST", "/subnets", {"subnet": subnet}, prefix="/network/v2.0")
    net = {"get_resource": "net"}

    def template(**more: Any) -> dict[str, Any]:
        extra = {"value_specs": {"description": "of the server"}, "port_security_enabled": False}
        place = {"network": net, "floating_ip": {"get_resource": "outside"}}
        more["networks"] = [{**place, "port_extra_properties": extra}]
        outputs = {
            "port": {"get_attr": ["server", "addresses", net, 0, "port"]},
            "every": {"get_attr": ["server", "networks", "inner"]},
        }
        gateway = {"external_gateway_info": {"network": outside}}
        leg = {"router": {"get_resource": "router"}, "subnet": {"get_resource": "subnet"}}
        return template_of(
            outputs,
            net=resource("OS::Neutron::Net", name="inner"),
            subnet=resource("OS::Neutron::Subnet", network=net, cidr="10.9.0.0/24"),
            router=resource("OS::Neutron::Router", **gateway),
            leg=resource("OS::Neutron::RouterInterface", **leg),
            outside=resource("OS::Neutron::FloatingIP", "leg", floating_network=outside),
            server=server(user_data_update_policy="IGNORE", diskConfig="MANUAL", **more),
        )

    shown = site.make(template(tags=["a"], user_data="a"))
    assert shown["stack_status"] == "CREATE_COMPLETE", shown["stack_status_reason"]
    before, told = ids(site), site.told()
    port = ask(site, f"/ports/{told['port']}")["port"]
    assert (port["description"], port["port_security_enabled"]) == ("of the server", False)
    (address,) = ask(site, f"/floatingips?port_id={told['port']}")["floatingips"]
    assert address["floating_ip_address"] in told["every"]
    assert site.change(template(tags=["b"], user_data="b"))["stack_status"] == "UPDATE_COMPLETE"
    assert ids(site) == before
    path = f"/servers/{before['server']}/tags"
    assert site.call("GET", path, version="2.26").body == {"tags": ["b"]}


def test_what_is_not_built_of_servers_is_refused_by_name(site: OrchestrationHarness) -> None:
    odd = (
        {"networks": [{"network": NETWORK, "allocate_network": "auto"}]},
        {"block_device_mapping_v2": [{"no_device": True}]},
        {"reservation_id": "r-1"},
        {"software_config_transport": "ZAQAR_MESSAGE"},
    )
    for more in odd:
        template = template_of(server=server(**more))
        reply = site.stack("POST", "/stacks", {"stack_name": "one", "template": template})
        assert reply.status == 400, reply


def test_a_text_is_run_whatever_its_first_line_is(site: OrchestrationHarness) -> None:
    """The default format; with metadata, `cfn-init` finds it."""
    plain = server(user_data="echo a")
    site.make(template_of(server=plain))
    shown = site.show(ids(site)["server"])
    assert base64.b64decode(shown["OS-EXT-SRV-ATTR:user_data"]) == b"#!/bin/sh\necho a"
    assert as_script("#cloud-config\n{}", {}) == "#cloud-config\n{}"
    both = as_script("echo a", {"AWS::CloudFormation::Init": {"config": {}}})
    assert "cfn-init-data" in both
    assert "#!/bin/sh\necho a" in both


def test_each_type_tells_the_attributes_that_it_has(site: OrchestrationHarness) -> None:
    """So that none that may be asked for is null for ever. Consoles are never kept."""
    network = {"get_resource": "net"}
    outer = {"name": "outer", "router:external": True}
    made = site.admin("POST", "/networks", {"network": outer}, prefix="/network/v2.0")
    outside = made.body["network"]["id"]
    subnet = {"network_id": outside, "ip_version": 4, "cidr": "192.0.2.0/24"}
    site.admin("POST", "/subnets", {"subnet": subnet}, prefix="/network/v2.0")
    site.make(
        template_of(
            net=resource("OS::Neutron::Net"),
            subnet=resource("OS::Neutron::Subnet", network=network, cidr="10.9.0.0/24"),
            port=resource("OS::Neutron::Port", "subnet", network=network),
            router=resource("OS::Neutron::Router"),
            address=resource("OS::Neutron::FloatingIP", floating_network=outside),
            disk=resource("OS::Cinder::Volume", size=1),
            server=server(),
            last=for_test(),
        )
    )
    missing = {
        name: set(KINDS[one["resource_type"]].attributes) - {*one["attributes"], CONSOLES}
        for name, one in site.resources().items()
    }
    assert {name: one for name, one in missing.items() if one} == {}


def test_a_guest_gets_another_password_where_its_agent_can(site: OrchestrationHarness) -> None:
    """Elsewhere the change fails, and the server stays."""
    properties = {"hw_qemu_guest_agent": "yes"}
    with_agent = "11111111-0000-4000-8000-000000000003"
    site.images.add(with_agent, name="talking", min_disk=1, properties=properties)
    for name, image, status in (
        ("one", with_agent, "UPDATE_COMPLETE"),
        ("two", IMAGE, "UPDATE_FAILED"),
    ):
        site.make(template_of(server=server(image=image, admin_pass="first")), name)
        before = site.resources(name)["server"]["physical_resource_id"]
        stack = site.change(template_of(server=server(image=image, admin_pass="second")), name)
        assert stack["stack_status"] == status, stack["stack_status_reason"]
        assert site.resources(name)["server"]["physical_resource_id"] == before
    machines = [one for fake in site.fakes.values() for one in fake.machines.values()]
    assert [one.passwords for one in machines if one.passwords] == [{"root": "second"}]


def test_a_volume_keeps_its_data_when_its_type_changes(site: OrchestrationHarness) -> None:
    """And when it is protected; the same type by another name is none."""
    made = site.admin("POST", "/types", {"volume_type": {"name": "slow"}}, prefix="/volume/v3")
    slow = made.body["volume_type"]["id"]

    def template(**more: Any) -> dict[str, Any]:
        return template_of(disk=resource("OS::Cinder::Volume", size=1, **more))

    def shown() -> tuple[str, str]:
        path = f"/volumes/{ids(site)['disk']}"
        found = site.call("GET", path, prefix="/volume/v3").body["volume"]
        return found["volume_type"], found["metadata"].get("readonly", "")

    site.make(template(read_only=True))
    first, (usual, protected) = ids(site), shown()
    assert protected == "True"
    for given, name in (("slow", "slow"), (slow, "slow"), (None, usual)):
        stack = site.change(template(volume_type=given, read_only=False))
        assert stack["stack_status"] == "UPDATE_COMPLETE", stack["stack_status_reason"]
        assert (ids(site), shown()) == (first, (name, "False"))


def test_a_port_without_addresses_and_a_rule_that_is_said_twice(site: OrchestrationHarness) -> None:
    """A group has each rule once."""
    ping = {"protocol": "icmp"}
    stack = site.make(
        template_of(
            {"range": {"get_attr": ["port", "subnets", 0, "cidr"]}},
            group=resource("OS::Neutron::SecurityGroup", rules=[ping, ping]),
            port=resource("OS::Neutron::Port", network=NETWORK, replacement_policy="AUTO"),
            bare=resource("OS::Neutron::Port", network=NETWORK, no_fixed_ips=True),
        )
    )
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    assert site.told() == {"range": "10.0.0.0/24"}
    assert ask(site, f"/ports/{ids(site)['bare']}")["port"]["fixed_ips"] == []


def test_a_way_out_and_addresses_by_their_older_names(site: OrchestrationHarness) -> None:
    """A gateway that is a resource, and floating addresses of a server; a check finds them, and they go again."""
    outer = {"name": "way out", "router:external": True}
    made = site.admin("POST", "/networks", {"network": outer}, prefix="/network/v2.0")
    outside = made.body["network"]["id"]
    subnet = {"network_id": outside, "ip_version": 4, "cidr": "198.51.100.0/24"}
    site.admin("POST", "/subnets", {"subnet": subnet}, prefix="/network/v2.0")
    net, router = {"get_resource": "net"}, {"get_resource": "router"}
    names = {"floating_ip": {"get_resource": "address"}, "server_id": {"get_resource": "server"}}
    leg = {"router": router, "subnet": {"get_resource": "subnet"}}
    shown = site.make(
        template_of(
            {"ip": {"get_attr": ["address", "ip"]}},
            net=resource("OS::Neutron::Net"),
            subnet=resource("OS::Neutron::Subnet", network=net, cidr="10.9.0.0/24"),
            router=resource("OS::Neutron::Router"),
            gateway=resource("OS::Neutron::RouterGateway", router_id=router, network=outside),
            leg=resource("OS::Neutron::RouterInterface", **leg),
            server=server(networks=[{"network": net}]) | {"depends_on": "subnet"},
            address=resource("OS::Nova::FloatingIP", "gateway", pool=outside),
            plug=resource("OS::Nova::FloatingIPAssociation", "leg", **names),
        )
    )
    assert shown["stack_status"] == "CREATE_COMPLETE", shown["stack_status_reason"]
    (address,) = ask(site, "/floatingips")["floatingips"]
    (port,) = ask(site, f"/ports?device_id={ids(site)['server']}")["ports"]
    assert (address["floating_ip_address"], address["port_id"]) == (site.told()["ip"], port["id"])
    site.stack("POST", f"{site.path()}/actions", {"check": None})
    assert site.made()["stack_status"] == "CHECK_COMPLETE"
    assert site.delete() == "DELETE_COMPLETE"


def test_a_chain_of_resources_and_signals_by_put(site: OrchestrationHarness) -> None:
    """One after the other; a signal of Swift's form is told at the same address as others."""
    handle = resource("OS::Heat::SwiftSignalHandle")
    signal = resource("OS::Heat::SwiftSignal", handle={"get_resource": "handle"}, timeout=600)
    kinds = ["OS::Heat::RandomString", "OS::Heat::RandomString"]
    chain = resource("OS::Heat::ResourceChain", resources=kinds, resource_properties={"length": 8})
    outputs = {
        "where": {"get_attr": ["handle", "endpoint"]},
        "all": {"get_attr": ["chain", "value"]},
    }
    template = template_of(outputs, handle=handle, signal=signal, chain=chain)
    site.stack("POST", "/stacks", {"stack_name": "one", "template": template})
    site.look()
    path = site.told()["where"].removeprefix("http://169.254.169.254")
    assert site.call("PUT", path, {}, who=None, prefix="/orchestration").status == 200
    assert site.made()["stack_status"] == "CREATE_COMPLETE"
    assert [len(one) for one in site.told()["all"]] == [8, 8]


def test_a_servers_interfaces_change_in_place(site: OrchestrationHarness) -> None:
    """What fits stays; ports that were made for it go with their place, and with the server."""
    net = {"get_resource": "net"}
    given = {
        "net": resource("OS::Neutron::Net"),
        "one": resource("OS::Neutron::Subnet", network=net, cidr="10.12.0.0/24"),
        "two": resource("OS::Neutron::Subnet", network=net, cidr="10.13.0.0/24"),
    }

    def template(*networks: dict[str, Any]) -> dict[str, Any]:
        one = server(networks=list(networks))
        return template_of(**given, server={**one, "depends_on": ["one", "two"]})

    def ports() -> dict[str, str]:
        """Addresses of the server's ports, by their ids."""
        found = ask(site, f"/ports?device_id={ids(site)['server']}")["ports"]
        return {one["id"]: one["fixed_ips"][0]["ip_address"] for one in found}

    def change(*networks: dict[str, Any]) -> dict[str, str]:
        shown = site.change(template(*networks))
        assert shown["stack_status"] == "UPDATE_COMPLETE", shown["stack_status_reason"]
        assert ids(site)["server"] == first
        return ports()

    one, two = {"subnet": {"get_resource": "one"}}, {"subnet": {"get_resource": "two"}}
    site.make(template(one))
    first, held = ids(site)["server"], ports()
    ((port, address),) = held.items()
    assert address.startswith("10.12.0.")
    for same in ({"network": net}, {**one, "network": net, "fixed_ip": address}, {"port": port}):
        assert change(same) == held
    ((_, address),) = change(two).items()
    assert address.startswith("10.13.0.")
    assert len(change(two, one)) == 2
    assert change(one).keys().isdisjoint(held)
    site.stack("DELETE", site.path())
    site.made()
    assert ask(site, f"/ports?network_id={NETWORK}")["ports"] == []
    assert not any(one["name"].startswith("one-") for one in ask(site, "/ports")["ports"])


def test_what_a_template_leaves_unsaid_comes_in_the_right_order(site: OrchestrationHarness) -> None:
    """As people write them: a port beside its network's subnet, and an address beside the router that leads to it."""
    outer = {"name": "unsaid-out", "router:external": True}
    made = site.admin("POST", "/networks", {"network": outer}, prefix="/network/v2.0")
    outside = made.body["network"]["id"]
    subnet = {"network_id": outside, "ip_version": 4, "cidr": "203.0.113.0/24"}
    site.admin("POST", "/subnets", {"subnet": subnet}, prefix="/network/v2.0")
    net, router = {"get_resource": "net"}, {"get_resource": "router"}
    routes = [{"destination": "10.77.0.0/24", "nexthop": "10.76.0.9"}]
    stack = site.make(
        template_of(
            address=resource(
                "OS::Neutron::FloatingIP",
                floating_network=outside,
                port_id={"get_resource": "port"},
            ),
            further=resource("OS::Neutron::ExtraRouteSet", router=router, routes=routes),
            leg=resource(
                "OS::Neutron::RouterInterface", router=router, subnet={"get_resource": "subnet"}
            ),
            net=resource("OS::Neutron::Net"),
            port=resource("OS::Neutron::Port", network=net),
            router=resource("OS::Neutron::Router", external_gateway_info={"network": "unsaid-out"}),
            subnet=resource("OS::Neutron::Subnet", network=net, cidr="10.76.0.0/24"),
            outputs={"at": {"get_attr": ["port", "fixed_ips", 0, "ip_address"]}},
        )
    )
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    assert site.told()["at"].startswith("10.76.0.")
    path = f"/routers/{site.resources()['router']['physical_resource_id']}"
    assert ask(site, path)["router"]["routes"] == routes
    assert site.delete() == "DELETE_COMPLETE"
    site.admin("DELETE", f"/networks/{outside}", prefix="/network/v2.0")


def test_an_empty_zone_or_key_is_none(site: OrchestrationHarness) -> None:
    made = site.make(template_of(it=server(availability_zone="", key_name="")))
    assert made["stack_status"] == "CREATE_COMPLETE", made["stack_status_reason"]
