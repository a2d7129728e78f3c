"""Tests that resources in other services match the template, also after updates."""

from __future__ import annotations

import base64
from typing import Any

from ringstack.services.orchestration.resources.registry import RESOURCE_TYPES
from ringstack.services.orchestration.template.definition import CONSOLE_URLS
from ringstack.services.orchestration.template.user_data import as_script
from tests.support.services.compute_harness import IMAGE, NETWORK
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)

OTHER_IMAGE = "11111111-0000-4000-8000-000000000002"


def neutron_get(harness: OrchestrationHarness, path: str) -> Any:
    """Return the body of a GET request to the Networking API."""
    return harness.call("GET", path, prefix="/network/v2.0").body


def physical_ids(harness: OrchestrationHarness) -> dict[str, str]:
    """Return the physical ID of each resource."""
    return {name: row["physical_resource_id"] for name, row in harness.resources().items()}


def server(**more: Any) -> dict[str, Any]:
    """Return the definition of a small server."""
    properties = {"flavor": "f1", "image": IMAGE, "networks": [{"network": NETWORK}], **more}
    return resource("OS::Nova::Server", **properties)


def test_properties_dropped_from_the_template_are_reset(harness: OrchestrationHarness) -> None:
    """This covers address pairs, tags, security groups, rules and names."""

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
    harness.create(template({"rules": [https]}, **port))
    before = physical_ids(harness)
    port_detail = neutron_get(harness, f"/ports/{before['port']}")["port"]
    assert port_detail["security_groups"] == [before["group"]]
    assert harness.change(template({}))["stack_status"] == "UPDATE_COMPLETE"
    assert physical_ids(harness) == before
    port_detail = neutron_get(harness, f"/ports/{before['port']}")["port"]
    assert [port_detail[name] for name in ("allowed_address_pairs", "tags", "name")] == [[], [], ""]
    (default,) = neutron_get(harness, "/security-groups?name=default")["security_groups"]
    assert port_detail["security_groups"] == [default["id"]]
    group = neutron_get(harness, f"/security-groups/{before['group']}")["security_group"]
    rules = {(rule["direction"], rule["ethertype"]) for rule in group["security_group_rules"]}
    assert rules == {("egress", "IPv4"), ("egress", "IPv6")}


def test_null_gateway_ip_disables_the_gateway(harness: OrchestrationHarness) -> None:
    """An explicit `null` disables the gateway, but omitting the property does not."""
    net = resource("OS::Neutron::Net")
    network = {"get_resource": "net"}
    properties = {"network": network, "gateway_ip": None}
    without = resource("OS::Neutron::Subnet", cidr="10.10.0.0/24", **properties)
    with_gateway = resource("OS::Neutron::Subnet", cidr="10.11.0.0/24", network=network)
    harness.create(template_of(net=net, without=without, usual=with_gateway))
    subnets = {
        name: neutron_get(harness, f"/subnets/{subnet_id}")
        for name, subnet_id in physical_ids(harness).items()
        if name != "net"
    }
    gateways = {name: body["subnet"]["gateway_ip"] for name, body in subnets.items()}
    assert gateways == {"without": None, "usual": "10.11.0.1"}


def test_server_image_and_flavor_change_in_place(harness: OrchestrationHarness) -> None:
    """The changes run in sequence. With the REPLACE policy, the server is replaced."""
    harness.images.add(OTHER_IMAGE, name="other", min_disk=1)
    harness.create(template_of(server=server()))
    first = physical_ids(harness)
    changed = {"image": OTHER_IMAGE, "flavor": "f2", "name": "new", "metadata": {"a": "b"}}
    stack = harness.change(template_of(server=server(**changed)))
    assert stack["stack_status"] == "UPDATE_COMPLETE", stack["stack_status_reason"]
    assert physical_ids(harness) == first
    server_detail = harness.show(first["server"])
    assert (server_detail["image"]["id"], server_detail["flavor"]["original_name"]) == (
        OTHER_IMAGE,
        "f2",
    )
    assert (server_detail["name"], server_detail["metadata"], server_detail["status"]) == (
        "new",
        {"a": "b"},
        "ACTIVE",
    )
    changed["image_update_policy"] = "REPLACE"
    harness.change(template_of(server=server(**{**changed, "image": IMAGE})))
    assert physical_ids(harness) != first


def test_replaced_server_hands_over_its_port_and_volume(harness: OrchestrationHarness) -> None:
    """Each can be attached to only one server at a time."""

    def template(user_data: str) -> dict[str, Any]:
        networks = [{"port": {"get_resource": "port"}}]
        attachment = {
            "instance_uuid": {"get_resource": "server"},
            "volume_id": {"get_resource": "disk"},
        }
        return template_of(
            port=resource("OS::Neutron::Port", network=NETWORK),
            disk=resource("OS::Cinder::Volume", size=1),
            server=server(networks=networks, user_data=user_data),
            plug=resource("OS::Cinder::VolumeAttachment", **attachment),
        )

    harness.create(template("a"))
    before = physical_ids(harness)
    assert harness.change(template("b"))["stack_status"] == "UPDATE_COMPLETE"
    after = physical_ids(harness)
    assert before["server"] != after["server"]
    assert (before["port"], before["disk"]) == (after["port"], after["disk"])
    path = f"/servers/{after['server']}"
    (port,) = harness.call("GET", f"{path}/os-interface").body["interfaceAttachments"]
    (disk,) = harness.call("GET", f"{path}/os-volume_attachments").body["volumeAttachments"]
    assert (port["port_id"], disk["volumeId"]) == (after["port"], after["disk"])


def test_a_server_boots_from_its_volume(harness: OrchestrationHarness) -> None:
    """The first volume is the boot device even without a `boot_index`."""
    disk = resource("OS::Cinder::Volume", size=2, image=IMAGE)
    disks = [{"volume_id": {"get_resource": "disk"}}]
    stack = harness.create(
        template_of(disk=disk, server=server(image=None, block_device_mapping_v2=disks))
    )
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]


def test_server_has_floating_ip_and_tags(harness: OrchestrationHarness) -> None:
    """Addresses are also keyed by network ID, and IGNORE keeps the server on new user data."""
    external = {"name": "outer", "router:external": True}
    response = harness.admin("POST", "/networks", {"network": external}, prefix="/network/v2.0")
    external_id = response.body["network"]["id"]
    subnet = {"network_id": external_id, "ip_version": 4, "cidr": "192.0.2.0/24"}
    harness.admin("POST", "/subnets", {"subnet": subnet}, prefix="/network/v2.0")
    net = {"get_resource": "net"}

    def template(**more: Any) -> dict[str, Any]:
        extra = {"value_specs": {"description": "of the server"}, "port_security_enabled": False}
        network_spec = {"network": net, "floating_ip": {"get_resource": "outside"}}
        more["networks"] = [{**network_spec, "port_extra_properties": extra}]
        outputs = {
            "port": {"get_attr": ["server", "addresses", net, 0, "port"]},
            "every": {"get_attr": ["server", "networks", "inner"]},
        }
        gateway = {"external_gateway_info": {"network": external_id}}
        interface = {"router": {"get_resource": "router"}, "subnet": {"get_resource": "subnet"}}
        return template_of(
            outputs,
            net=resource("OS::Neutron::Net", name="inner"),
            subnet=resource("OS::Neutron::Subnet", network=net, cidr="10.9.0.0/24"),
            router=resource("OS::Neutron::Router", **gateway),
            leg=resource("OS::Neutron::RouterInterface", **interface),
            outside=resource("OS::Neutron::FloatingIP", "leg", floating_network=external_id),
            server=server(user_data_update_policy="IGNORE", diskConfig="MANUAL", **more),
        )

    stack = harness.create(template(tags=["a"], user_data="a"))
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    before, values = physical_ids(harness), harness.outputs()
    port = neutron_get(harness, f"/ports/{values['port']}")["port"]
    assert (port["description"], port["port_security_enabled"]) == ("of the server", False)
    (address,) = neutron_get(harness, f"/floatingips?port_id={values['port']}")["floatingips"]
    assert address["floating_ip_address"] in values["every"]
    assert harness.change(template(tags=["b"], user_data="b"))["stack_status"] == "UPDATE_COMPLETE"
    assert physical_ids(harness) == before
    path = f"/servers/{before['server']}/tags"
    assert harness.call("GET", path, version="2.26").body == {"tags": ["b"]}


def test_unsupported_server_properties_are_rejected(harness: OrchestrationHarness) -> None:
    unsupported = (
        {"networks": [{"network": NETWORK, "allocate_network": "auto"}]},
        {"block_device_mapping_v2": [{"no_device": True}]},
        {"reservation_id": "r-1"},
    )
    for more in unsupported:
        template = template_of(server=server(**more))
        reply = harness.stack("POST", "/stacks", {"stack_name": "one", "template": template})
        assert reply.status == 400, reply


def test_user_data_without_shebang_runs_as_a_script(harness: OrchestrationHarness) -> None:
    """This is the default format, which also provides metadata for `cfn-init`."""
    plain = server(user_data="echo a")
    harness.create(template_of(server=plain))
    server_detail = harness.show(physical_ids(harness)["server"])
    assert base64.b64decode(server_detail["OS-EXT-SRV-ATTR:user_data"]) == b"#!/bin/sh\necho a"
    assert as_script("#cloud-config\n{}", {}) == "#cloud-config\n{}"
    both = as_script("echo a", {"AWS::CloudFormation::Init": {"config": {}}})
    assert "cfn-init-data" in both
    assert "#!/bin/sh\necho a" in both


def test_each_type_provides_all_declared_attributes(harness: OrchestrationHarness) -> None:
    """No declared attribute may be permanently null. Console URLs are never stored."""
    network = {"get_resource": "net"}
    external = {"name": "outer", "router:external": True}
    response = harness.admin("POST", "/networks", {"network": external}, prefix="/network/v2.0")
    external_id = response.body["network"]["id"]
    subnet = {"network_id": external_id, "ip_version": 4, "cidr": "192.0.2.0/24"}
    harness.admin("POST", "/subnets", {"subnet": subnet}, prefix="/network/v2.0")
    harness.create(
        template_of(
            net=resource("OS::Neutron::Net"),
            subnet=resource("OS::Neutron::Subnet", network=network, cidr="10.9.0.0/24"),
            port=resource("OS::Neutron::Port", "subnet", network=network),
            router=resource("OS::Neutron::Router"),
            address=resource("OS::Neutron::FloatingIP", floating_network=external_id),
            disk=resource("OS::Cinder::Volume", size=1),
            server=server(),
            last=heat_test_resource(),
        )
    )
    missing = {
        name: set(RESOURCE_TYPES[row["resource_type"]].attributes)
        - {*row["attributes"], CONSOLE_URLS}
        for name, row in harness.resources().items()
    }
    assert {
        name: attribute_names for name, attribute_names in missing.items() if attribute_names
    } == {}


def test_admin_password_change_needs_a_guest_agent(harness: OrchestrationHarness) -> None:
    """Without an agent, the update fails and the server is kept."""
    properties = {"hw_qemu_guest_agent": "yes"}
    with_agent = "11111111-0000-4000-8000-000000000003"
    harness.images.add(with_agent, name="talking", min_disk=1, properties=properties)
    for name, image, status in (
        ("one", with_agent, "UPDATE_COMPLETE"),
        ("two", IMAGE, "UPDATE_FAILED"),
    ):
        harness.create(template_of(server=server(image=image, admin_pass="first")), name)
        before = harness.resources(name)["server"]["physical_resource_id"]
        stack = harness.change(template_of(server=server(image=image, admin_pass="second")), name)
        assert stack["stack_status"] == status, stack["stack_status_reason"]
        assert harness.resources(name)["server"]["physical_resource_id"] == before
    machines = [machine for fake in harness.fakes.values() for machine in fake.machines.values()]
    assert [machine.passwords for machine in machines if machine.passwords] == [{"root": "second"}]


def test_a_volume_keeps_its_data_when_its_type_changes(harness: OrchestrationHarness) -> None:
    """The same holds for `read_only`, and naming the same type by ID changes nothing."""
    response = harness.admin(
        "POST", "/types", {"volume_type": {"name": "slow"}}, prefix="/volume/v3"
    )
    slow = response.body["volume_type"]["id"]

    def template(**more: Any) -> dict[str, Any]:
        return template_of(disk=resource("OS::Cinder::Volume", size=1, **more))

    def type_and_readonly() -> tuple[str, str]:
        path = f"/volumes/{physical_ids(harness)['disk']}"
        volume = harness.call("GET", path, prefix="/volume/v3").body["volume"]
        return volume["volume_type"], volume["metadata"].get("readonly", "")

    harness.create(template(read_only=True))
    first, (default_type, protected) = physical_ids(harness), type_and_readonly()
    assert protected == "True"
    for type_reference, name in (("slow", "slow"), (slow, "slow"), (None, default_type)):
        stack = harness.change(template(volume_type=type_reference, read_only=False))
        assert stack["stack_status"] == "UPDATE_COMPLETE", stack["stack_status_reason"]
        assert (physical_ids(harness), type_and_readonly()) == (first, (name, "False"))


def test_port_without_addresses_and_duplicate_rule_are_accepted(
    harness: OrchestrationHarness,
) -> None:
    """A security group stores each rule only once."""
    ping = {"protocol": "icmp"}
    stack = harness.create(
        template_of(
            {"range": {"get_attr": ["port", "subnets", 0, "cidr"]}},
            group=resource("OS::Neutron::SecurityGroup", rules=[ping, ping]),
            port=resource("OS::Neutron::Port", network=NETWORK, replacement_policy="AUTO"),
            bare=resource("OS::Neutron::Port", network=NETWORK, no_fixed_ips=True),
        )
    )
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    assert harness.outputs() == {"range": "10.0.0.0/24"}
    assert (
        neutron_get(harness, f"/ports/{physical_ids(harness)['bare']}")["port"]["fixed_ips"] == []
    )


def test_router_gateway_and_legacy_nova_floating_ips(harness: OrchestrationHarness) -> None:
    """The resources are created, pass a check and are deleted."""
    external = {"name": "way out", "router:external": True}
    response = harness.admin("POST", "/networks", {"network": external}, prefix="/network/v2.0")
    external_id = response.body["network"]["id"]
    subnet = {"network_id": external_id, "ip_version": 4, "cidr": "198.51.100.0/24"}
    harness.admin("POST", "/subnets", {"subnet": subnet}, prefix="/network/v2.0")
    net, router = {"get_resource": "net"}, {"get_resource": "router"}
    names = {"floating_ip": {"get_resource": "address"}, "server_id": {"get_resource": "server"}}
    interface = {"router": router, "subnet": {"get_resource": "subnet"}}
    stack = harness.create(
        template_of(
            {"ip": {"get_attr": ["address", "ip"]}},
            net=resource("OS::Neutron::Net"),
            subnet=resource("OS::Neutron::Subnet", network=net, cidr="10.9.0.0/24"),
            router=resource("OS::Neutron::Router"),
            gateway=resource("OS::Neutron::RouterGateway", router_id=router, network=external_id),
            leg=resource("OS::Neutron::RouterInterface", **interface),
            server=server(networks=[{"network": net}]) | {"depends_on": "subnet"},
            address=resource("OS::Nova::FloatingIP", "gateway", pool=external_id),
            plug=resource("OS::Nova::FloatingIPAssociation", "leg", **names),
        )
    )
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    (address,) = neutron_get(harness, "/floatingips")["floatingips"]
    (port,) = neutron_get(harness, f"/ports?device_id={physical_ids(harness)['server']}")["ports"]
    assert (address["floating_ip_address"], address["port_id"]) == (
        harness.outputs()["ip"],
        port["id"],
    )
    harness.stack("POST", f"{harness.path()}/actions", {"check": None})
    assert harness.wait_for_stack()["stack_status"] == "CHECK_COMPLETE"
    assert harness.delete() == "DELETE_COMPLETE"


def test_resource_chain_and_swift_signal(harness: OrchestrationHarness) -> None:
    """A Swift-style signal is sent with PUT to the same kind of URL as other signals."""
    handle = resource("OS::Heat::SwiftSignalHandle")
    signal = resource("OS::Heat::SwiftSignal", handle={"get_resource": "handle"}, timeout=600)
    types = ["OS::Heat::RandomString", "OS::Heat::RandomString"]
    chain = resource("OS::Heat::ResourceChain", resources=types, resource_properties={"length": 8})
    outputs = {
        "where": {"get_attr": ["handle", "endpoint"]},
        "all": {"get_attr": ["chain", "value"]},
    }
    template = template_of(outputs, handle=handle, signal=signal, chain=chain)
    harness.stack("POST", "/stacks", {"stack_name": "one", "template": template})
    harness.reconcile()
    path = harness.outputs()["where"].removeprefix("http://169.254.169.254")
    assert harness.call("PUT", path, {}, who=None, prefix="/orchestration").status == 200
    assert harness.wait_for_stack()["stack_status"] == "CREATE_COMPLETE"
    assert [len(value) for value in harness.outputs()["all"]] == [8, 8]


def test_server_interfaces_change_in_place(harness: OrchestrationHarness) -> None:
    """Matching ports are kept. Implicit ports are deleted with their entry or the server."""
    net = {"get_resource": "net"}
    network_resources = {
        "net": resource("OS::Neutron::Net"),
        "one": resource("OS::Neutron::Subnet", network=net, cidr="10.12.0.0/24"),
        "two": resource("OS::Neutron::Subnet", network=net, cidr="10.13.0.0/24"),
    }

    def template(*networks: dict[str, Any]) -> dict[str, Any]:
        definition = server(networks=list(networks))
        return template_of(**network_resources, server={**definition, "depends_on": ["one", "two"]})

    def ports() -> dict[str, str]:
        """Return the addresses of the server's ports, by port ID."""
        port_list = neutron_get(harness, f"/ports?device_id={physical_ids(harness)['server']}")[
            "ports"
        ]
        return {entry["id"]: entry["fixed_ips"][0]["ip_address"] for entry in port_list}

    def change(*networks: dict[str, Any]) -> dict[str, str]:
        stack = harness.change(template(*networks))
        assert stack["stack_status"] == "UPDATE_COMPLETE", stack["stack_status_reason"]
        assert physical_ids(harness)["server"] == first
        return ports()

    first_subnet, two = {"subnet": {"get_resource": "one"}}, {"subnet": {"get_resource": "two"}}
    harness.create(template(first_subnet))
    first, original_ports = physical_ids(harness)["server"], ports()
    ((port, address),) = original_ports.items()
    assert address.startswith("10.12.0.")
    for same in (
        {"network": net},
        {**first_subnet, "network": net, "fixed_ip": address},
        {"port": port},
    ):
        assert change(same) == original_ports
    ((_, address),) = change(two).items()
    assert address.startswith("10.13.0.")
    assert len(change(two, first_subnet)) == 2
    assert change(first_subnet).keys().isdisjoint(original_ports)
    harness.stack("DELETE", harness.path())
    harness.wait_for_stack()
    assert neutron_get(harness, f"/ports?network_id={NETWORK}")["ports"] == []
    assert not any(
        entry["name"].startswith("one-") for entry in neutron_get(harness, "/ports")["ports"]
    )


def test_implicit_dependencies_order_creation(harness: OrchestrationHarness) -> None:
    """The template omits that a port needs its subnet and a floating IP its router."""
    external = {"name": "unsaid-out", "router:external": True}
    response = harness.admin("POST", "/networks", {"network": external}, prefix="/network/v2.0")
    external_id = response.body["network"]["id"]
    subnet = {"network_id": external_id, "ip_version": 4, "cidr": "203.0.113.0/24"}
    harness.admin("POST", "/subnets", {"subnet": subnet}, prefix="/network/v2.0")
    net, router = {"get_resource": "net"}, {"get_resource": "router"}
    routes = [{"destination": "10.77.0.0/24", "nexthop": "10.76.0.9"}]
    stack = harness.create(
        template_of(
            address=resource(
                "OS::Neutron::FloatingIP",
                floating_network=external_id,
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
    assert harness.outputs()["at"].startswith("10.76.0.")
    path = f"/routers/{harness.resources()['router']['physical_resource_id']}"
    assert neutron_get(harness, path)["router"]["routes"] == routes
    assert harness.delete() == "DELETE_COMPLETE"
    harness.admin("DELETE", f"/networks/{external_id}", prefix="/network/v2.0")


def test_empty_zone_or_key_name_is_ignored(harness: OrchestrationHarness) -> None:
    stack = harness.create(template_of(it=server(availability_zone="", key_name="")))
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
