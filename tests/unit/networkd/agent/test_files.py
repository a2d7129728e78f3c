"""Tests for dnsmasq configuration files, leases and processes."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from core.real import RealEnv
from networkd.agent.dnsmasq import (
    Dnsmasqs,
    configuration,
    conflicting_leases,
    find_pid,
    orphaned_leases,
    parse_leases,
    replace_file,
)
from networkd.contract import Address, DhcpOption, Network, Port, Route, Router, RouterPort, Subnet
from networkd.plan import dhcp, router_advertisements
from tests.support.network_states import uuid

NET, SUB, SUB6 = uuid(1, 1), uuid(2, 1), uuid(3, 1)
DHCP_PORT = Port(
    uuid(6, 1),
    NET,
    "fa:16:3e:00:00:fe",
    (Address(SUB, "10.0.0.2"), Address(SUB6, "2001:db8::2")),
    "network:dhcp",
)
GUEST = Port(
    uuid(5, 1),
    NET,
    "fa:16:3e:00:00:01",
    (Address(SUB, "10.0.0.5"), Address(SUB6, "2001:db8::5")),
    "compute:nova",
)


def network(subnet: Subnet, *ports: Port) -> Network:
    return Network(
        NET, "vxlan", 7, subnets=(subnet,), ports=(DHCP_PORT, *ports), dhcp_port=DHCP_PORT.id
    )


def options(subnet: Subnet) -> list[str]:
    return list(dhcp.subnet_options(network(subnet)))


def test_dhcp_options_include_all_routes() -> None:
    """Option 121 overrides the router option (RFC 3442).

    It must therefore hold the metadata, subnet and default routes.
    """
    subnet = Subnet(SUB, "10.0.0.0/24", 4, "10.0.0.1", routes=(Route("192.0.2.0/24", "10.0.0.9"),))
    tag = f"tag:t-{SUB}"
    routes = "169.254.169.254/32,10.0.0.2,192.0.2.0/24,10.0.0.9,0.0.0.0/0,10.0.0.1"
    assert options(subnet) == [
        f"{tag},option:router,10.0.0.1",
        f"{tag},option:dns-server,10.0.0.2",
        f"{tag},option:classless-static-route,{routes}",
        f"{tag},249,{routes}",
    ]


def test_subnet_without_gateway_advertises_no_router() -> None:
    """Without an empty option, dnsmasq would advertise its own address.

    A name server of 0.0.0.0 means none.
    """
    subnet = Subnet(SUB, "10.0.0.0/24", 4, nameservers=("0.0.0.0",))
    lines = options(subnet)
    assert f"tag:t-{SUB},option:router" in lines
    assert f"tag:t-{SUB},option:dns-server" in lines
    assert not any("0.0.0.0/0" in line for line in lines)


def test_host_and_name_files_are_built_from_ports() -> None:
    """A port uses its own name or one derived from its address. Its tag selects options."""
    port = msgspec.structs.replace(GUEST, hostname="web", options=(DhcpOption("150", "10.9.9.9"),))
    service, faults = dhcp.service(
        network(
            Subnet(SUB, "10.0.0.0/24", 4),
            port,
        ),
        "space",
    )
    assert not faults
    assert f"{port.mac},web.openstacklocal,10.0.0.5\n" in service.files["hosts"]
    assert f"dhcp-mac=set:t-{port.id},{port.mac}" in service.config
    assert "10.0.0.5\tweb.openstacklocal web\n" in service.files["names"]
    assert "10.0.0.2\thost-10-0-0-2.openstacklocal host-10-0-0-2\n" in service.files["names"]
    assert f"tag:t-{port.id},150,10.9.9.9\n" in service.files["options"]
    assert (port.mac, "10.0.0.5") in service.leases


def named_port(number: int, hostname: str, project: str, hostname_set_us: int) -> Port:
    return Port(
        uuid(5, number),
        NET,
        f"fa:16:3e:00:00:{number:02x}",
        (Address(SUB, f"10.0.0.{number}"),),
        "compute:nova",
        hostname=hostname,
        project_id=project,
        hostname_set_us=hostname_set_us,
    )


def test_dns_name_belongs_to_the_project_that_claimed_it_first() -> None:
    """Another tenant's port cannot take over a name.

    It gets only its automatic name if it claims a taken name, another address's automatic name, or
    an auto-discovered name such as wpad. Servers of one project may share a name, and the network's
    owner has priority.
    """

    def names(*ports: Port, owner: str = "") -> dict[str, str]:
        net = network(Subnet(SUB, "10.0.0.0/24", 4), *ports)
        return dhcp.host_names(msgspec.structs.replace(net, project_id=owner or "campus"))

    old, twin, late = (
        named_port(11, "db", "a", 5),
        named_port(12, "db", "a", 9),
        named_port(10, "DB", "b", 6),
    )
    assert names(late, old, twin) == {old.id: "db", twin.id: "db"}
    assert names(late, old, owner="b") == {late.id: "DB"}
    forged = [named_port(20, "host-10-0-0-2", "b", 1), named_port(21, "wpad", "b", 1)]
    assert names(*forged) == {}
    assert names(*forged, owner="b") == {forged[1].id: "wpad"}
    unknown = named_port(30, "x", "", 0), named_port(29, "x", "", 0)
    assert names(*unknown) == {unknown[0].id: "x"}
    service, _ = dhcp.service(network(Subnet(SUB, "10.0.0.0/24", 4), late, old), "space")
    assert "10.0.0.10\thost-10-0-0-10.openstacklocal host-10-0-0-10\n" in service.files["names"]
    assert f"{late.mac},host-10-0-0-10.openstacklocal,10.0.0.10\n" in service.files["hosts"]


def test_dns_names_may_contain_dots() -> None:
    """DHCP sends the first label and DNS serves the full name.

    A trailing dot makes the name absolute.
    """
    subnet = Subnet(SUB, "10.0.0.0/24", 4)
    for hostname, fqdn in (
        ("web.example.org", "web.example.org.openstacklocal"),
        ("web.example.org.", "web.example.org"),
    ):
        port = msgspec.structs.replace(GUEST, hostname=hostname)
        service, faults = dhcp.service(network(subnet, port), "space")
        assert not faults
        assert f"{port.mac},web.openstacklocal,10.0.0.5\n" in service.files["hosts"]
        assert f"10.0.0.5\t{fqdn}\n" in service.files["names"]
        assert ("local=/web.example.org/" in service.config) == hostname.endswith(".")


def test_dotted_name_cannot_shadow_another_name() -> None:
    """DHCP also registers the first label. Only the network's owner may use absolute names."""

    def names(*ports: Port, owner: str = "campus") -> dict[str, str]:
        net = network(Subnet(SUB, "10.0.0.0/24", 4), *ports)
        return dhcp.host_names(msgspec.structs.replace(net, project_id=owner))

    old, late = named_port(11, "db", "a", 5), named_port(12, "db.x", "b", 6)
    assert names(old, late) == {old.id: "db"}
    assert names(named_port(13, "wpad.x", "b", 1), named_port(14, "bank.example.", "b", 1)) == {}
    owner_port = named_port(14, "bank.example.", "b", 1)
    assert names(owner_port, owner="b") == {owner_port.id: "bank.example."}


def test_invalid_dhcp_option_does_not_affect_the_others() -> None:
    """The invalid option is reported as a fault."""
    options = (DhcpOption("nonsense", "x"), DhcpOption("tftp-server", "a.b"))
    port = msgspec.structs.replace(GUEST, options=options)
    service, faults = dhcp.service(network(Subnet(SUB, "10.0.0.0/24", 4), port), "space")
    assert list(faults) == [port.id]
    assert f"tag:t-{port.id},option:tftp-server,a.b\n" in service.files["options"]


def test_large_ipv6_subnet_gets_a_range_per_used_64() -> None:
    """dnsmasq fails to start with a range larger than a /64, for DHCP or advertisements."""
    subnet = Subnet(
        SUB6,
        "2001:db8::/48",
        6,
        "2001:db8::1",
        ipv6_ra_mode="dhcpv6-stateful",
        ipv6_address_mode="dhcpv6-stateful",
    )
    far = msgspec.structs.replace(GUEST, addresses=(Address(SUB6, "2001:db8:0:7::5"),))
    range_fields = [line.split(",")[1:4] for line in dhcp.ranges(network(subnet, far))]
    assert range_fields == [["2001:db8::", "static", "64"], ["2001:db8:0:7::", "static", "64"]]
    router_port = RouterPort(uuid(8, 1), NET, "fa:16:3e:00:00:ff", (("2001:db8::1", 48),))
    small_mtu_network = msgspec.structs.replace(network(subnet), mtu=1250)
    service = router_advertisements.service(
        Router(uuid(4, 1), ports=(router_port,)), {NET: small_mtu_network}, "space"
    )
    assert service is not None
    assert "dhcp-range=2001:db8::,static,64,1800s" in service.config
    assert any(",mtu:1280," in line for line in service.config)


def test_only_subnets_with_dhcp_are_served() -> None:
    """No addresses are leased if DHCP is off or guests configure their own."""
    for subnet in (
        Subnet(SUB, "10.0.0.0/24", 4, dhcp=False),
        Subnet(SUB6, "2001:db8::/64", 6, ipv6_ra_mode="slaac", ipv6_address_mode="slaac"),
    ):
        assert list(dhcp.ranges(network(subnet))) == []
    ipv6_subnet = Subnet(SUB6, "2001:db8::/64", 6, ipv6_address_mode="dhcpv6-stateful")
    assert list(dhcp.ranges(network(ipv6_subnet))) == [
        f"dhcp-range=set:t-{SUB6},2001:db8::,static,64,86400s"
    ]
    assert list(dhcp.host_lines(network(ipv6_subnet), GUEST, "")) == [
        f"{GUEST.mac},host-2001-db8--5.openstacklocal,[2001:db8::5]"
    ]
    stateless = msgspec.structs.replace(ipv6_subnet, ipv6_address_mode="dhcpv6-stateless")
    assert list(dhcp.ranges(network(stateless)))
    assert not list(dhcp.host_lines(network(stateless), GUEST, ""))


@given(st.text(max_size=60), st.text(max_size=30), st.text(max_size=30))
def test_no_value_can_inject_a_config_line(value: str, name: str, hostname: str) -> None:
    """User input must not add lines to any file (CVE-2021-40085)."""
    port = msgspec.structs.replace(GUEST, hostname=hostname, options=(DhcpOption(name, value),))
    service, faults = dhcp.service(network(Subnet(SUB, "10.0.0.0/24", 4), port), "space")
    bad_name = port.id in faults and not any(port.mac in line for line in service.files["hosts"])
    assert len(service.files["hosts"].splitlines()) <= 2
    assert len(service.files["names"].splitlines()) <= 4
    assert len(service.files["options"].splitlines()) <= 5
    assert bad_name or port.id in faults or value.isprintable()


def test_router_advertisements_follow_subnet_modes() -> None:
    """A router advertises a subnet only if it has an RA mode and the router is its gateway."""
    servers = ("2001:db8:53::1", "2001:db8:53::2")
    subnet = Subnet(
        SUB6, "2001:db8::/64", 6, "2001:db8::1", nameservers=servers, ipv6_ra_mode="slaac"
    )
    router_port = RouterPort(
        uuid(8, 1), NET, "fa:16:3e:00:00:ff", (("2001:db8::1", 64),), ("2001:db8::/64",)
    )
    router = Router(uuid(4, 1), ports=(router_port,))
    service = router_advertisements.service(router, {NET: network(subnet)}, "space")
    assert service is not None
    assert "dhcp-range=2001:db8::,ra-only,64,1800s" in service.config
    dns_option = (
        f"tag:port{router_port.port_id[:11]},option6:dns-server,[2001:db8:53::1],[2001:db8:53::2]"
    )
    assert f"dhcp-option={dns_option}" in service.config
    other = msgspec.structs.replace(router_port, addresses=(("2001:db8::77", 64),))
    assert (
        router_advertisements.service(
            Router(uuid(4, 2), ports=(other,)), {NET: network(subnet)}, "space"
        )
        is None
    )
    plain = Subnet(SUB6, "2001:db8::/64", 6, "2001:db8::1")
    assert router_advertisements.service(router, {NET: network(plain)}, "space") is None


def test_lease_of_reassigned_address_is_a_conflict() -> None:
    """A lease conflicts only if another port now has its address."""
    text = (
        "1700000000 fa:16:3e:00:00:01 10.0.0.5 host *\n"
        "1700000000 fa:16:3e:00:00:02 10.0.0.6 * 01:fa:16:3e:00:00:02\n"
        "duid 00:01:00:01\n1700000000 1 2001:db8::5 host 00:01\n"
    )
    leases = parse_leases(text)
    assert leases == {("fa:16:3e:00:00:01", "10.0.0.5"), ("fa:16:3e:00:00:02", "10.0.0.6")}
    assert conflicting_leases(leases, {("fa:16:3e:00:00:09", "10.0.0.5")}) == {"10.0.0.5"}
    assert conflicting_leases(leases, {("fa:16:3e:00:00:01", "10.0.0.5")}) == set()


def test_orphaned_leases_are_detected() -> None:
    """This covers both IP versions. DNS would otherwise serve their names for a day."""
    text = (
        "1700000000 fa:16:3e:00:00:01 10.0.0.5 web *\n1700000000 fa:16:3e:00:00:02 10.0.0.6 db *\n"
        "duid 00:01:00:01\n1700000000 1 2001:db8::5 web 00:01\n1700000000 2 2001:db8::6 db 00:02\n"
    )
    current_leases = {("fa:16:3e:00:00:02", "10.0.0.6"), ("fa:16:3e:00:00:02", "2001:db8::6")}
    assert orphaned_leases(text, current_leases) == {"10.0.0.5", "2001:db8::5"}


def test_files_are_replaced_atomically_and_only_if_changed(tmp_path: Path) -> None:
    path = tmp_path / "hosts"
    assert replace_file(path, "a\n")
    assert not replace_file(path, "a\n")
    assert replace_file(path, "b\n")
    assert [entry.name for entry in tmp_path.iterdir()] == ["hosts"]


def test_dnsmasq_process_is_identified_by_its_files(tmp_path: Path) -> None:
    """An unrelated process with the PID from the file must not be mistaken for dnsmasq."""
    assert find_pid(tmp_path) is None
    (tmp_path / "pid").write_text("1\n")
    assert find_pid(tmp_path) is None
    service, _ = dhcp.service(network(Subnet(SUB, "10.0.0.0/24", 4)), "space")
    text = configuration(service, tmp_path)
    assert f"dhcp-hostsfile={tmp_path / 'hosts'}\n" in text
    assert "no-resolv\n" in text


async def stop_all_dnsmasqs(tmp_path: Path) -> None:
    await Dnsmasqs(RealEnv(), "rs-none", tmp_path).stop_all()


def test_stop_all_succeeds_with_nothing_to_stop(tmp_path: Path) -> None:
    """This is the case on a host without networks."""
    import asyncio

    asyncio.run(stop_all_dnsmasqs(tmp_path))


def test_dnsmasq_that_never_exits_is_a_fault_of_its_own_network(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    import asyncio

    (tmp_path / "rs-none" / "stuck").mkdir(parents=True)
    monkeypatch.setattr("networkd.agent.dnsmasq.STOP_TIMEOUT_S", 0.01)
    monkeypatch.setattr("networkd.agent.dnsmasq.find_pid", lambda _: 1 << 30)
    faults = asyncio.run(Dnsmasqs(RealEnv(), "rs-none", tmp_path).reconcile({}))
    assert faults == {"stuck": f"dnsmasq: process {1 << 30} does not exit after SIGKILL"}
