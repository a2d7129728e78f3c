"""Tests for ports: addresses, MACs, groups, address pairs, DHCP options, policy."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from tests.support.services.network_harness import NetworkHarness


def error_of(reply: Any) -> str:
    """Return the status and type of an error response."""
    return f"{reply.status} {reply.body['NeutronError']['type']}"


def addresses(port: dict[str, Any]) -> list[str]:
    """Return a port's fixed IP addresses."""
    return [fixed_ip["ip_address"] for fixed_ip in port["fixed_ips"]]


def test_new_port_gets_mac_address_and_default_group(harness: NetworkHarness) -> None:
    """The port is down and unbound until it has a host."""
    net, _ = harness.network()
    port = harness.create("port", network_id=net["id"])
    assert port["mac_address"].startswith("fa:16:3e:")
    assert addresses(port) == ["10.0.0.2"]
    assert port["status"] == "DOWN"
    group = harness.list("security_group")[0]
    assert port["security_groups"] == [group["id"]]
    assert "binding:host_id" not in port
    assert harness.show("port", port["id"])["binding:vif_type"] == "unbound"


def test_fixed_ips_can_be_chosen_by_subnet_or_address(backend_harness: NetworkHarness) -> None:
    """An address that is in use or outside the subnet is rejected."""
    net, subnet = backend_harness.network("10.0.0.0/29")
    port = backend_harness.create(
        "port", network_id=net["id"], fixed_ips=[{"ip_address": "10.0.0.4"}]
    )
    assert addresses(port) == ["10.0.0.4"]

    def refused(*fixed: dict[str, str]) -> str:
        body = {"port": {"network_id": net["id"], "fixed_ips": list(fixed)}}
        return error_of(backend_harness.call("POST", "/ports", body))

    assert refused({"ip_address": "10.0.0.4"}) == "409 IpAddressInUse"
    assert refused({"ip_address": "10.9.0.4"}) == "400 InvalidIpForNetwork"
    outside_subnet = {"subnet_id": subnet["id"], "ip_address": "10.9.0.4"}
    assert refused(outside_subnet) == "400 InvalidIpForSubnet"
    assert refused({"subnet_id": net["id"]}) == "400 InvalidInput"
    # The broadcast address.
    assert refused({"ip_address": "10.0.0.7"}) == "400 InvalidIpForSubnet"
    assert refused({"ip_address": "x"}) == "400 HTTPBadRequest"
    assert refused({"address": "10.0.0.4"}) == "400 HTTPBadRequest"
    multi_ip_port = backend_harness.create(
        "port", network_id=net["id"], fixed_ips=[{"subnet_id": subnet["id"]}] * 2
    )
    assert addresses(multi_ip_port) == ["10.0.0.2", "10.0.0.3"]
    assert addresses(backend_harness.create("port", network_id=net["id"], fixed_ips=[])) == []
    backend_harness.create(
        "port", network_id=net["id"], fixed_ips=[{"subnet_id": subnet["id"]}] * 2
    )
    body = {"port": {"network_id": net["id"]}}
    assert (
        error_of(backend_harness.call("POST", "/ports", body)) == "409 IpAddressGenerationFailure"
    )


def test_concurrent_creates_get_distinct_addresses(backend_harness: NetworkHarness) -> None:
    """Concurrent requests must also respect the port quota."""
    net, _ = backend_harness.network("10.0.0.0/28")
    backend_harness.admin("PUT", f"/quotas/{'d' * 32}", {"quota": {"port": 12}})

    async def together() -> list[Any]:
        body = {"port": {"network_id": net["id"]}}
        return await asyncio.gather(
            *(backend_harness.acall("POST", "/ports", body) for _ in range(15))
        )

    replies = backend_harness.run(together())
    created_ports = [reply.body["port"] for reply in replies if reply.status == 201]
    assert len(created_ports) == 12
    assert len({addresses(port)[0] for port in created_ports}) == 12
    assert {error_of(reply) for reply in replies if reply.status != 201} == {"409 OverQuota"}


def test_port_keeps_its_address_when_another_is_added(harness: NetworkHarness) -> None:
    net, subnet = harness.network()
    port = harness.create("port", network_id=net["id"])
    both = [{"subnet_id": subnet["id"], "ip_address": "10.0.0.2"}, {"subnet_id": subnet["id"]}]
    changed = harness.update("port", port["id"], fixed_ips=both).body["port"]
    assert addresses(changed) == ["10.0.0.2", "10.0.0.3"]
    again = harness.update("port", port["id"], fixed_ips=[{"ip_address": "10.0.0.3"}]).body["port"]
    assert addresses(again) == ["10.0.0.3"]


def test_mac_address_is_unique_per_network(harness: NetworkHarness) -> None:
    """The MAC must also be a valid unicast address, and cannot change once bound."""
    net, _ = harness.network()
    mac = "52:54:00:00:00:01"
    port = harness.create("port", network_id=net["id"], mac_address="52-54-00-00-00-01")
    assert port["mac_address"] == mac
    body = {"port": {"network_id": net["id"], "mac_address": mac}}
    assert error_of(harness.call("POST", "/ports", body)) == "409 MacAddressInUse"
    for wrong in ("01:00:5e:00:00:01", "00:00:00:00:00:00", "x", 3):
        body["port"]["mac_address"] = wrong
        assert harness.call("POST", "/ports", body).status == 400
    harness.update("port", port["id"], who="admin", **{"binding:host_id": "node1"})
    bound = harness.update("port", port["id"], who="admin", mac_address="52:54:00:00:00:09")
    assert error_of(bound) == "409 PortBound"


def test_slaac_address_follows_mac_change(harness: NetworkHarness) -> None:
    """The guest derives a new address from the MAC, which would otherwise be blocked."""
    net, _ = harness.network()
    modes = {"ipv6_ra_mode": "slaac", "ipv6_address_mode": "slaac"}
    harness.create("subnet", network_id=net["id"], cidr="fd00::/64", ip_version=6, **modes)
    port = harness.create("port", network_id=net["id"], mac_address="52:54:00:00:00:01")
    assert addresses(port) == ["10.0.0.2", "fd00::5054:ff:fe00:1"]
    changed = harness.update("port", port["id"], who="admin", mac_address="52:54:00:00:00:02")
    assert addresses(changed.body["port"]) == ["10.0.0.2", "fd00::5054:ff:fe00:2"]


@pytest.mark.parametrize("value", ["a\nb", "a\rb", "a\x00b", "x\u2028y", "\x1b[0m", "x" * 256, 7])
def test_dhcp_options_reject_control_characters(
    shared_harness: NetworkHarness, value: object
) -> None:
    """A line break would inject a line into the DHCP configuration (CVE-2021-40085)."""
    net, _ = shared_harness.network()
    option = {"opt_name": "bootfile-name", "opt_value": value}
    body = {"port": {"network_id": net["id"], "extra_dhcp_opts": [option]}}
    assert shared_harness.call("POST", "/ports", body).status == 400
    option = {"opt_name": str(value) + "\n", "opt_value": "x"}
    body["port"]["extra_dhcp_opts"] = [option]
    assert shared_harness.call("POST", "/ports", body).status == 400


@pytest.mark.parametrize(
    "option",
    [
        {"opt_name": "nonsense", "opt_value": "x"},
        {"opt_name": "router", "opt_value": "gateway"},
        {"opt_name": "bootfile-name", "opt_value": "x", "ip_version": 6},
        {"opt_name": "bootfile-name", "opt_value": 'a"b'},
    ],
)
def test_dhcp_options_unsupported_by_hosts_are_rejected(
    shared_harness: NetworkHarness, option: dict[str, object]
) -> None:
    """The API validates options with the same rules as the hosts."""
    net, _ = shared_harness.network()
    body = {"port": {"network_id": net["id"], "extra_dhcp_opts": [option]}}
    reply = shared_harness.call("POST", "/ports", body)
    assert error_of(reply) == "400 InvalidInput"


def test_dhcp_options_are_updated_individually(harness: NetworkHarness) -> None:
    """A null value removes an option."""
    net, _ = harness.network()
    first = [
        {"opt_name": "mtu", "opt_value": "1400"},
        {"opt_name": "66", "opt_value": "10.0.0.9"},
    ]
    port = harness.create("port", network_id=net["id"], extra_dhcp_opts=first)
    change = [{"opt_name": "mtu", "opt_value": "1300"}, {"opt_name": "66", "opt_value": None}]
    updated = harness.update("port", port["id"], extra_dhcp_opts=change).body["port"]
    assert updated["extra_dhcp_opts"] == [{"opt_name": "mtu", "opt_value": "1300", "ip_version": 4}]


@pytest.mark.parametrize("name", ["a\nb", "-a", "a b", "x" * 64, "a..b", "ü"])
def test_invalid_dns_name_is_rejected(shared_harness: NetworkHarness, name: str) -> None:
    """The name becomes part of the DNS server's data."""
    net, _ = shared_harness.network()
    body = {"port": {"network_id": net["id"], "dns_name": name}}
    assert shared_harness.call("POST", "/ports", body).status == 400


def test_dns_assignment_uses_dns_name_or_address(harness: NetworkHarness) -> None:
    """By default, the host name is derived from the address."""
    net, _ = harness.network()
    named_port = harness.create("port", network_id=net["id"], dns_name="Web-1")
    assert named_port["dns_assignment"][0]["fqdn"] == "web-1.openstacklocal."
    plain = harness.create("port", network_id=net["id"])
    assert plain["dns_assignment"][0]["hostname"] == "host-10-0-0-3"


def test_address_pairs_and_groups_require_port_security(harness: NetworkHarness) -> None:
    """Both adding them without port security and disabling it afterwards return 409."""
    net, _ = harness.network()
    group = harness.create("security_group", name="g")
    pair = {"ip_address": "10.0.0.0/24"}
    without_security = {"network_id": net["id"], "port_security_enabled": False}

    def refused(**attributes: Any) -> str:
        return error_of(
            harness.call("POST", "/ports", {"port": {**without_security, **attributes}})
        )

    assert refused(security_groups=[group["id"]]) == "409 PortSecurityPortHasSecurityGroup"
    assert refused(allowed_address_pairs=[pair]) == "409 AddressPairAndPortSecurityRequired"
    port = harness.create("port", network_id=net["id"], allowed_address_pairs=[pair])
    assert port["allowed_address_pairs"][0]["mac_address"] == port["mac_address"]
    reply = harness.update("port", port["id"], port_security_enabled=False)
    assert error_of(reply).startswith("409")
    updated = harness.update(
        "port",
        port["id"],
        port_security_enabled=False,
        security_groups=[],
        allowed_address_pairs=[],
    )
    assert updated.status == 200


def test_other_projects_security_group_is_not_found(harness: NetworkHarness) -> None:
    net, _ = harness.network()
    foreign = harness.create("security_group", who="other", name="g")
    body = {"port": {"network_id": net["id"], "security_groups": [foreign["id"]]}}
    assert error_of(harness.call("POST", "/ports", body)) == "404 SecurityGroupNotFound"


def test_non_owner_cannot_choose_address_on_shared_network(harness: NetworkHarness) -> None:
    """The same applies to the MAC, a network device owner and the host binding."""
    net = harness.create("network", who="admin", shared=True)
    subnet = harness.create(
        "subnet", who="admin", network_id=net["id"], cidr="10.4.0.0/24", ip_version=4
    )
    for attributes in (
        {"fixed_ips": [{"ip_address": "10.4.0.9"}]},
        {"mac_address": "52:54:00:00:00:01"},
        {"device_owner": "network:lbaas"},
        {"binding:host_id": "node1"},
        {"binding:profile": {"a": "b"}},
        {"allowed_address_pairs": [{"ip_address": "10.4.0.1"}]},
        {"port_security_enabled": False},
    ):
        body = {"port": {"network_id": net["id"], **attributes}}
        assert error_of(harness.call("POST", "/ports", body)) == "403 PolicyNotAuthorized", (
            attributes
        )
    harness.create("port", network_id=net["id"], fixed_ips=[{"subnet_id": subnet["id"]}])


@pytest.mark.parametrize("owner", ["network:router_interface", "network:dhcp"])
def test_clients_cannot_create_router_or_dhcp_ports(
    shared_harness: NetworkHarness, owner: str
) -> None:
    """Only the Networking service creates router and DHCP ports (CVE-2014-0056)."""
    net, subnet = shared_harness.network()
    router = shared_harness.router(subnet)
    body = {"port": {"network_id": net["id"], "device_id": router["id"], "device_owner": owner}}
    assert shared_harness.call("POST", "/ports", body).status == 409
    port = shared_harness.create("port", network_id=net["id"])
    assert shared_harness.update("port", port["id"], device_owner=owner).status == 409
    interface = shared_harness.list("port", f"device_id={router['id']}")[0]
    assert shared_harness.update("port", interface["id"], device_owner="").status == 409
    delete_reply = shared_harness.call("DELETE", f"/ports/{interface['id']}")
    assert error_of(delete_reply) == "409 ServicePortInUse"


def test_invalid_binding_host_id_is_rejected(harness: NetworkHarness) -> None:
    """Host names become part of namespace and device names."""
    net, _ = harness.network()
    for name in ("a b", "../x", "a\nb", 5):
        body = {"port": {"network_id": net["id"], "binding:host_id": name}}
        assert harness.admin("POST", "/ports", body).status == 400
