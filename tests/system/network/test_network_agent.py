"""Tenant networking on two hosts, with real agents, bridges, tunnels and firewalls."""

from __future__ import annotations

import contextlib
import re
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
import pytest

from core.runtime.netns import list_namespaces
from networkd.agent.netns import call_in_namespace, command_in_namespace
from networkd.contract import (
    Address,
    AllowedPair,
    DhcpOption,
    FloatingIp,
    Forwarding,
    Group,
    HostState,
    Network,
    Port,
    Route,
    Router,
    RouterPort,
    Rule,
    Subnet,
)
from tests.support import load_clock
from tests.support.labs.network_lab import Guest, Host, Lab, laboratory, run, until
from tests.support.plugins.cost_limit import CostLimit

pytestmark = pytest.mark.slow


def uuid(kind: int, number: int) -> str:
    """Return a UUID whose prefix is unique to the kind and number."""
    return f"{kind:02x}{number:02x}{kind:02x}{number:02x}-0000-4000-8000-0000000000{number:02x}"


NET_A, NET_B, PUBLIC = uuid(0xA, 1), uuid(0xB, 1), uuid(0xE, 1)
SUB_A, SUB_B, SUB_P = uuid(0xA, 2), uuid(0xB, 2), uuid(0xE, 2)
SUB_A6, SUB_B6 = uuid(0xA, 6), uuid(0xB, 6)
A1, A2, A3, B1, B2 = (uuid(0xC, n) for n in range(1, 6))
DA1, DA2, DB1, DB2 = (uuid(0xD, n) for n in range(1, 5))
INTERFACE_A, GATEWAY_PORT, INTERFACE_A6 = (uuid(0xF, n) for n in range(1, 4))
ROUTER = uuid(0x10, 1)
OPEN, WEB, OTHER = (uuid(0x20, n) for n in range(1, 4))
MACS = {A1: "fa:16:3e:00:0a:01", A2: "fa:16:3e:00:0a:02", A3: "fa:16:3e:00:0a:03"}
MACS |= {B1: "fa:16:3e:00:0a:01", B2: "fa:16:3e:00:0b:02"}
IPS = {A1: "10.0.0.11", A2: "10.0.0.12", A3: "10.0.0.13", B1: "10.0.0.11", B2: "10.0.0.22"}
OUTSIDE = "203.0.113.1"
ESTABLISHED = 1  # Value of tcpi_state.
FLOATING, FORWARDED, ROUTER_IP = "203.0.113.50", "203.0.113.60", "203.0.113.10"
A6, B6 = "2001:db8:a::/64", "2001:db8:b::/64"
IPS6 = {A1: "2001:db8:a:0:f816:3eff:fe00:a01", A2: "2001:db8:a:0:f816:3eff:fe00:a02"}
IPS6 |= {A3: "2001:db8:a:0:f816:3eff:fe00:a03", B1: "2001:db8:b::11", B2: "2001:db8:b::22"}
ALL_OUT = (Rule("egress", "IPv4"), Rule("egress", "IPv6"))
ALL_IN = (Rule("ingress", "IPv4"), Rule("ingress", "IPv6"))


def guest_port(port_id: str, network: str, host: str, **other: object) -> Port:
    """Return a guest port, which is in the group OPEN by default."""
    subnets = (SUB_A, SUB_A6) if network == NET_A else (SUB_B, SUB_B6)
    addresses = (Address(subnets[0], IPS[port_id]), Address(subnets[1], IPS6[port_id]))
    fields = {"owner": "compute:nova", "host": host, "groups": (OPEN,), **other}
    return Port(port_id, network, MACS[port_id], addresses, **fields)


def service_port(port_id: str, network: str, address: str, host: str) -> Port:
    """Return the port of a host's DHCP server."""
    mac = f"fa:16:3e:ff:{port_id[:2]}:{port_id[2:4]}"
    subnets = (SUB_A, SUB_A6) if network == NET_A else (SUB_B, SUB_B6)
    ipv6 = ("2001:db8:a::" if network == NET_A else "2001:db8:b::") + address[-1]
    addresses = (Address(subnets[0], address), Address(subnets[1], ipv6))
    return Port(port_id, network, mac, addresses, "network:dhcp", host=host)


SUBNETS = {
    NET_A: (
        Subnet(SUB_A, "10.0.0.0/24", 4, "10.0.0.1"),
        Subnet(SUB_A6, A6, 6, "2001:db8:a::1", ipv6_ra_mode="slaac", ipv6_address_mode="slaac"),
    ),
    NET_B: (
        Subnet(SUB_B, "10.0.0.0/24", 4, routes=(Route("192.0.2.0/24", "10.0.0.9"),)),
        Subnet(SUB_B6, B6, 6, ipv6_address_mode="dhcpv6-stateful"),
    ),
}


class Cloud:
    """The desired state that the API would serve, which tests modify and apply."""

    def __init__(self) -> None:
        self.version = 0
        self.ports = {
            A1: guest_port(A1, NET_A, "one", options=(DhcpOption("tftp-server", "10.9.9.9"),)),
            A2: guest_port(A2, NET_A, "two", hostname="second"),
            A3: guest_port(A3, NET_A, "one"),
            B1: guest_port(B1, NET_B, "one"),
            B2: guest_port(B2, NET_B, "two"),
            DA1: service_port(DA1, NET_A, "10.0.0.2", "one"),
            DA2: service_port(DA2, NET_A, "10.0.0.3", "two"),
            DB1: service_port(DB1, NET_B, "10.0.0.2", "one"),
            DB2: service_port(DB2, NET_B, "10.0.0.3", "two"),
        }
        self.groups = {OPEN: Group(OPEN, rules=ALL_OUT + ALL_IN)}
        self.members: dict[str, tuple[str, ...]] = {}
        self.router = Router(
            ROUTER,
            ports=(
                RouterPort(
                    INTERFACE_A, NET_A, "fa:16:3e:00:0a:ff", (("10.0.0.1", 24),), ("10.0.0.0/24",)
                ),
                RouterPort(
                    INTERFACE_A6, NET_A, "fa:16:3e:00:06:ff", (("2001:db8:a::1", 64),), (A6,)
                ),
            ),
            gateway=RouterPort(GATEWAY_PORT, PUBLIC, "fa:16:3e:00:0e:ff", ((ROUTER_IP, 24),)),
            gateway_addresses=(OUTSIDE,),
            floating=(FloatingIp(uuid(0x30, 1), FLOATING, IPS[A1]),),
            forwardings=(
                Forwarding(uuid(0x31, 1), FORWARDED, "tcp", (2222, 2222), IPS[A2], (22, 22)),
            ),
        )

    def network(self, host: str, network: str) -> Network:
        letter = "A" if network == NET_A else "B"
        dhcp = {("A", "one"): DA1, ("A", "two"): DA2, ("B", "one"): DB1, ("B", "two"): DB2}
        return Network(
            network,
            "vxlan",
            1001 if letter == "A" else 1002,
            subnets=SUBNETS[network],
            ports=tuple(port for port in self.ports.values() if port.network_id == network),
            peers=("172.31.0.2",) if host == "one" else ("172.31.0.1",),
            dhcp_port=dhcp[letter, host],
        )

    def state(self, host: str) -> HostState:
        networks = [self.network(host, NET_A), self.network(host, NET_B)]
        if host == "one":
            subnet = Subnet(SUB_P, "203.0.113.0/24", 4, OUTSIDE, dhcp=False)
            networks.append(
                Network(PUBLIC, "flat", 0, "public", 1500, external=True, subnets=(subnet,))
            )
        return HostState(
            f"v{self.version}",
            host,
            tuple(networks),
            (self.router,) if host == "one" else (),
            tuple(self.groups.values()),
            self.members,
        )


class Harness:
    """Both hosts, all guests and their desired state."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.cloud = Cloud()
        self.one, self.two = lab.host("one", "172.31.0.1"), lab.host("two", "172.31.0.2")
        lab.join(self.one, self.two)
        for host in (self.one, self.two):
            host.start()
        self.apply()
        hosts_by_port = {A1: self.one, A2: self.two, A3: self.one, B1: self.one, B2: self.two}
        self.guests = {
            port: lab.guest(host, f"g{number}", port, MACS[port])
            for number, (port, host) in enumerate(hosts_by_port.items())
        }
        for guest in self.guests.values():
            guest.plug()
        self.got = {port: guest.dhcp() for port, guest in self.guests.items()}

    def apply(self) -> None:
        """Apply the desired state on both hosts and assert that there are no faults."""
        self.cloud.version += 1
        for host in (self.one, self.two):
            report = host.set_desired_state(self.cloud.state(host.name))
            assert not report.faults, report.faults

    def set_port(self, port_id: str, **change: object) -> None:
        port = self.cloud.ports[port_id]
        self.cloud.ports[port_id] = msgspec.structs.replace(port, **change)

    def set_group(self, group_id: str, *rules: Rule, stateful: bool = True) -> None:
        self.cloud.groups[group_id] = Group(group_id, stateful, rules)

    def run_externally(self, *command: str, check: bool = True) -> str:
        """Run a command on the first machine, which acts as the outside world."""
        return run(*command_in_namespace(self.one.machine, *command), check=check)

    def comes_in(self, address: str, port: int) -> bool:
        """Return True if a TCP connection from outside succeeds."""
        command = ("nc", "-z", "-w", "1", address, str(port))
        done = subprocess.run(command_in_namespace(self.one.machine, *command), check=False)
        return done.returncode == 0


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Harness]:
    """Provide two hosts with five guests of two tenants, all with addresses."""
    with laboratory(tmp_path_factory.mktemp("lab")) as lab:
        yield Harness(lab)


def test_guests_get_their_addresses_routes_and_names_by_dhcp(harness: Harness) -> None:
    """Each guest gets its port's address, routes, MTU and DNS, even if addresses overlap."""
    for port, address in harness.got.items():
        assert address == f"{IPS[port]}/24"
    routes = harness.guests[A1]("ip", "route")
    assert "default via 10.0.0.1" in routes
    assert "169.254.169.254 via 10.0.0.2" in routes
    assert "192.0.2.0/24 via 10.0.0.9" in harness.guests[B1]("ip", "route")
    assert "default" not in harness.guests[B1]("ip", "route")
    assert "mtu 1450" in harness.guests[A1]("ip", "link", "show", "eth0")
    output = harness.guests[A1]("busybox", "nslookup", "second.openstacklocal", "10.0.0.2")
    assert IPS[A2] in output


def test_guests_get_ipv6_addresses(harness: Harness) -> None:
    """Addresses come from SLAAC, with the router as default gateway, or from DHCPv6."""
    a1, b1 = harness.guests[A1], harness.guests[B1]
    until(lambda: IPS6[A1] in a1("ip", "-6", "addr", "show", "eth0"))
    until(lambda: "default via fe80::" in a1("ip", "-6", "route"))
    until(lambda: IPS6[A2] in harness.guests[A2]("ip", "-6", "addr", "show", "eth0"))
    until(lambda: a1.pings(IPS6[A2]))
    assert a1.pings("2001:db8:a::1")
    assert dhcpv6_offered_address(b1) == IPS6[B1]


def dhcpv6_offered_address(guest: Guest) -> str:
    """Return the address that DHCPv6 offers a guest (RFC 8415, 18.2.1 and 18.2.9)."""
    mac = bytes.fromhex(guest.mac.replace(":", ""))
    client = struct.pack("!HHHH", 1, 10, 3, 1) + mac
    ia_na = struct.pack("!HHIII", 3, 12, 1, 0, 0)
    solicit = b"\x01abc" + client + ia_na + struct.pack("!HHH", 8, 2, 0)
    index = int(guest("ip", "-o", "link", "show", "eth0").partition(":")[0])
    until(lambda: "tentative" not in guest("ip", "-6", "addr", "show", "eth0"))
    with call_in_namespace(
        guest.name, lambda: socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    ) as client_socket:
        client_socket.bind(("::", 546))
        client_socket.settimeout(2)
        client_socket.sendto(solicit, ("ff02::1:2", 547, 0, index))
        response = client_socket.recv(2048)
    assert response[0] == 2
    at = response.index(struct.pack("!HH", 5, 24))
    return socket.inet_ntop(socket.AF_INET6, response[at + 4 : at + 20])


def test_tenants_with_overlapping_addresses_are_isolated(harness: Harness) -> None:
    """Each tenant reaches its own guests through the tunnel at full MTU, and no others."""
    a1, b1 = harness.guests[A1], harness.guests[B1]
    assert a1.pings(IPS[A2], "-M", "do", "-s", "1422")
    assert b1.pings(IPS[B2])
    assert not a1.pings(IPS[B2])
    assert not b1.pings(IPS[A2])
    assert not b1.pings("10.0.0.1")  # The router belongs to tenant A.


def test_guests_have_egress_and_are_reachable_by_floating_ip(harness: Harness) -> None:
    """SNAT, floating IPs, hairpinning and port forwarding work, and nothing else gets in."""
    a1, a2, a3 = (harness.guests[port] for port in (A1, A2, A3))
    a1.serve(22)
    a2.serve(22)
    a1.serve(2222)
    assert a2.pings(OUTSIDE)
    assert harness.comes_in(FLOATING, 22)
    assert harness.comes_in(FORWARDED, 2222)
    assert not harness.comes_in(FORWARDED, 22)
    assert a2.reaches(FLOATING, 22)
    assert a3.reaches(FLOATING, 22)
    assert a1.reaches(FLOATING, 22)
    sources = observed_source_addresses(harness, {A1: FLOATING, A3: ROUTER_IP})
    assert sources == {A1: FLOATING, A3: ROUTER_IP}
    harness.run_externally("ip", "route", "add", "10.0.0.0/24", "via", ROUTER_IP)
    assert not harness.comes_in(IPS[A1], 22)
    assert not harness.comes_in("169.254.169.254", 80)
    harness.run_externally("ip", "route", "del", "10.0.0.0/24")


def test_moving_a_floating_ip_ends_its_connections(harness: Harness) -> None:
    """Connections to the previous guest end, while other connections are unaffected."""
    a1, a3 = harness.guests[A1], harness.guests[A3]
    listener = call_in_namespace(harness.one.machine, lambda: socket.create_server((OUTSIDE, 7002)))
    inbound, shared = (
        TcpConnection(harness.one.machine, FLOATING, 22),
        TcpConnection(a3.name, OUTSIDE, 7002),
    )
    assert inbound.is_alive()
    router = harness.cloud.router
    moved = (msgspec.structs.replace(router.floating[0], inside=IPS[A2]),)
    harness.cloud.router = msgspec.structs.replace(router, floating=moved)
    harness.apply()
    # The agent deletes connections in the background, after it has reported the new state.
    until(lambda: not inbound.is_alive(), what="the end of the connection")
    assert shared.is_alive()
    assert harness.comes_in(FLOATING, 22)
    harness.cloud.router = router
    harness.apply()
    assert observed_source_addresses(harness, {A1: FLOATING}) == {A1: FLOATING}
    for connection in (inbound, shared):
        connection.end()
    listener.close()
    assert a1.reaches(FLOATING, 22)


def observed_source_addresses(harness: Harness, port_ids: dict[str, str]) -> dict[str, str]:
    """Return the source address that the outside world sees for each guest."""
    listener = call_in_namespace(harness.one.machine, lambda: socket.create_server((OUTSIDE, 7000)))
    sources = {}
    with listener:
        listener.settimeout(5)
        for port in port_ids:
            harness.guests[port].reaches(OUTSIDE, 7000)
            connection, address = listener.accept()
            connection.close()
            sources[port] = address[0]
    return sources


def test_metadata_is_served_only_to_its_own_guest(harness: Harness) -> None:
    """Guests are identified by network path, not by address or by their own headers."""
    url = "http://169.254.169.254/openstack/latest/meta_data.json"
    curl = (
        "curl",
        "-s",
        "-m",
        "5",
        "-H",
        f"X-Instance-ID: {B2}",
        "-H",
        "X-Forwarded-For: 10.0.0.13",
    )
    for port, host in ((A1, harness.one), (B1, harness.one), (A2, harness.two)):
        response = harness.guests[port](*curl, url)
        assert f"/compute/metadata/{port}/openstack/latest/meta_data.json" in response
        # Neither the guest's headers nor a token is forwarded.
        assert not host.api.questions[-1][2]
    a3 = harness.guests[A3]
    a3("ip", "route", "del", "169.254.169.254")
    # This request goes through the router.
    assert f"/compute/metadata/{A3}/" in a3(*curl, url)
    code = ("-o", "/dev/null", "-w", "%{http_code}")
    assert a3(*curl, *code, "--path-as-is", "http://169.254.169.254/../x") == "404"
    idle_sockets = [call_in_namespace(a3.name, socket.socket) for _ in range(20)]
    for idle_socket in idle_sockets:
        idle_socket.settimeout(0.2)
    connected = [probe.connect_ex(("169.254.169.254", 80)) == 0 for probe in idle_sockets]
    assert sum(connected) == 16  # The per-guest connection limit.
    assert f"/compute/metadata/{A1}/" in harness.guests[A1](*curl, url)
    for idle_socket in idle_sockets:
        idle_socket.close()
    harness.one.api.compute_up = False
    until(lambda: a3(*curl, *code, url, check=False) == "503")
    harness.one.api.compute_up = True


def test_security_groups_allow_and_deny(harness: Harness) -> None:
    """Unmatched traffic is dropped, removing a rule ends its flows, and remote groups work."""
    a1, a2, a3 = (harness.guests[port] for port in (A1, A2, A3))
    a2.serve(80)
    harness.set_group(WEB, *ALL_OUT, Rule("ingress", "IPv4", "tcp", 80, 80))
    harness.set_port(A2, groups=(WEB,))
    harness.apply()
    assert a1.reaches(IPS[A2], 80)
    assert not a1.reaches(IPS[A2], 22)
    assert not a1.pings(IPS[A2])
    assert a2.reaches(IPS[A1], 22)  # Replies are allowed back in.
    connection = TcpConnection(a1.name, IPS[A2], 80)
    assert connection.is_alive()
    harness.set_group(WEB, *ALL_OUT, Rule("ingress", "IPv4", "icmp", 8, 0, remote_group=OTHER))
    harness.cloud.members = {OTHER: (IPS[A3],)}
    harness.apply()
    assert not connection.is_alive()
    connection.end()
    assert a3.pings(IPS[A2])
    assert not a1.pings(IPS[A2])
    harness.set_group(WEB, Rule("ingress", "IPv4"), Rule("egress", "IPv4", "udp"), stateful=False)
    harness.apply()
    assert not a1.pings(IPS[A2])  # In a stateless group, the reply needs its own rule.
    harness.set_port(A2, groups=(OPEN,))
    harness.apply()
    assert a1.pings(IPS[A2])


class TcpConnection:
    """A TCP connection that tests probe for liveness."""

    def __init__(self, namespace: str, address: str, port: int) -> None:
        self.socket = call_in_namespace(
            namespace, lambda: socket.create_connection((address, port), timeout=2)
        )

    def is_alive(self) -> bool:
        """Return True if sent bytes are acknowledged within a second."""
        with contextlib.suppress(ConnectionError):
            self.socket.sendall(b"x" * 100)
        deadline = load_clock.now_s() + 1
        while load_clock.now_s() < deadline:
            state, unacknowledged = self.information()
            if state != ESTABLISHED:
                return False
            if unacknowledged == 0:
                return True
            time.sleep(0.02)
        return False

    def information(self) -> tuple[int, int]:
        """Return the connection's `tcpi_state` and `tcpi_unacked` from tcp_info."""
        tcp_info = self.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 104)
        return tcp_info[0], int(struct.unpack_from("I", tcp_info, 24)[0])

    def end(self) -> None:
        self.socket.close()


def ethernet(target: str, source: str, kind: int, payload: bytes) -> bytes:
    return (
        bytes.fromhex(target.replace(":", ""))
        + bytes.fromhex(source.replace(":", ""))
        + struct.pack("!H", kind)
        + payload
    )


def arp(source_mac: str, source: str, target: str) -> bytes:
    mac = bytes.fromhex(source_mac.replace(":", ""))
    return (
        struct.pack("!HHBBH", 1, 0x0800, 6, 4, 2)
        + mac
        + socket.inet_aton(source)
        + b"\xff" * 6
        + socket.inet_aton(target)
    )


def udp4(source: str, target: str, sport: int, dport: int) -> bytes:
    data = struct.pack("!HHHH", sport, dport, 12, 0) + b"mark"
    head = struct.pack("!BBHHHBBH", 0x45, 0, 20 + len(data), 1, 0, 64, 17, 0)
    head += socket.inet_aton(source) + socket.inet_aton(target)
    total = sum(struct.unpack("!10H", head))
    total = (total & 0xFFFF) + (total >> 16)
    checksum = ~((total & 0xFFFF) + (total >> 16)) & 0xFFFF
    return head[:10] + struct.pack("!H", checksum) + head[12:] + data


def icmp6(source: str, target: str, kind: int, rest: bytes) -> bytes:
    body = struct.pack("!BBH", kind, 0, 0) + rest
    source_bytes, target_bytes = (
        socket.inet_pton(socket.AF_INET6, source),
        socket.inet_pton(socket.AF_INET6, target),
    )
    pseudo = (
        source_bytes
        + target_bytes
        + struct.pack("!II", len(body), 58)
        + body
        + b"\0" * (len(body) % 2)
    )
    total = sum(struct.unpack(f"!{len(pseudo) // 2}H", pseudo))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    body = body[:2] + struct.pack("!H", ~total & 0xFFFF) + body[4:]
    return struct.pack("!IHBB", 6 << 28, len(body), 58, 255) + source_bytes + target_bytes + body


def frame_arrives(sender: Guest, receiver: Guest, frame: bytes) -> bool:
    """Return True if a frame sent by one guest reaches another."""

    def packet() -> socket.socket:
        raw_socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
        raw_socket.bind(("eth0", 0))
        return raw_socket

    with (
        call_in_namespace(sender.name, packet) as out_socket,
        call_in_namespace(receiver.name, packet) as in_socket,
    ):
        in_socket.settimeout(0.25)
        out_socket.send(frame)
        deadline = time.monotonic() + 0.25
        while time.monotonic() < deadline:
            try:
                received = in_socket.recv(2048)
            except TimeoutError:
                return False
            if received[6:].startswith(frame[6:50]):
                return True
        return False


LINK_1 = "fe80::f816:3eff:fe00:a01"
BROADCAST, ALL_NODES = "ff:ff:ff:ff:ff:ff", "33:33:00:00:00:01"
M1, M3 = MACS[A1], MACS[A3]
TARGET = socket.inet_pton(socket.AF_INET6, "2001:db8::13")
OWN_TARGET = socket.inet_pton(socket.AF_INET6, LINK_1)
LEGITIMATE = {
    "its own ARP": ethernet(BROADCAST, M1, 0x0806, arp(M1, IPS[A1], IPS[A3])),
    "its own address": ethernet(M3, M1, 0x0800, udp4(IPS[A1], IPS[A3], 1000, 1000)),
    "its own neighbour advertisement": ethernet(
        ALL_NODES, M1, 0x86DD, icmp6(LINK_1, "ff02::1", 136, b"\x20\0\0\0" + OWN_TARGET)
    ),
}
FORGED = {
    "another MAC": ethernet(M3, M3, 0x0800, udp4(IPS[A1], IPS[A3], 1000, 1000)),
    "another address": ethernet(M3, M1, 0x0800, udp4("10.0.0.99", IPS[A3], 1000, 1000)),
    "ARP for the router's address": ethernet(BROADCAST, M1, 0x0806, arp(M1, "10.0.0.1", IPS[A3])),
    "ARP with another sender": ethernet(BROADCAST, M1, 0x0806, arp(M3, IPS[A1], IPS[A3])),
    "a DHCP server's answer": ethernet(M3, M1, 0x0800, udp4(IPS[A1], IPS[A3], 67, 68)),
    "a router advertisement": ethernet(
        ALL_NODES, M1, 0x86DD, icmp6(LINK_1, "ff02::1", 134, b"\x40\0\x07\x08" + b"\0" * 8)
    ),
    "a redirect": ethernet(
        ALL_NODES, M1, 0x86DD, icmp6(LINK_1, "ff02::1", 137, b"\0" * 4 + TARGET * 2)
    ),
    "another's neighbour advertisement": ethernet(
        ALL_NODES, M1, 0x86DD, icmp6(LINK_1, "ff02::1", 136, b"\x20\0\0\0" + TARGET)
    ),
    "another IPv6 address": ethernet(
        ALL_NODES, M1, 0x86DD, icmp6("2001:db8::13", "ff02::1", 128, b"\0" * 4)
    ),
    "a tagged frame": ethernet(
        M3, M1, 0x8100, b"\0\x0a\x08\0" + udp4(IPS[A1], IPS[A3], 1000, 1000)
    ),
    "another protocol": ethernet(BROADCAST, M1, 0x88CC, b"\x02\x07\x04" + b"\0" * 60),
}


def test_spoofed_frames_are_dropped(harness: Harness) -> None:
    """Spoofed ARP, addresses, neighbour and router advertisements and DHCP are dropped.

    See CVE-2021-20267 and CVE-2021-38598.
    """
    a1, a3 = harness.guests[A1], harness.guests[A3]
    for label, frame in LEGITIMATE.items():
        assert frame_arrives(a1, a3, frame), f"{label} does not pass"
    for label, frame in FORGED.items():
        assert not frame_arrives(a1, a3, frame), f"{label} passes"
    pair = AllowedPair(M1, "10.0.0.99")
    harness.set_port(A1, pairs=(pair,))
    harness.apply()
    assert frame_arrives(a1, a3, FORGED["another address"])
    harness.set_port(A1, pairs=(), port_security=False)
    harness.apply()
    assert frame_arrives(a1, a3, FORGED["another address"])
    harness.set_port(A1, port_security=True)
    harness.apply()
    assert not frame_arrives(a1, a3, FORGED["another address"])


def test_line_break_in_a_dhcp_option_is_never_written(harness: Harness) -> None:
    """The value is omitted and reported, and DHCP keeps working (CVE-2021-40085)."""
    evil = DhcpOption("tftp-server", "x\ndhcp-script=/bin/sh")
    harness.set_port(A3, options=(evil,))
    harness.cloud.version += 1
    report = harness.one.set_desired_state(harness.cloud.state("one"))
    assert list(report.faults) == [A3]
    files = Path("/run/ringstack", harness.one.space, NET_A)
    assert not any(b"dhcp-script" in file_path.read_bytes() for file_path in files.iterdir())
    assert harness.guests[A3].dhcp() == f"{IPS[A3]}/24"
    harness.set_port(A3, options=(DhcpOption("mtu", "1400"),))
    harness.apply()
    assert harness.guests[A3].dhcp() == f"{IPS[A3]}/24"
    assert "mtu 1400" in harness.guests[A3]("ip", "link", "show", "eth0")
    processes = harness.one.dnsmasqs()
    harness.set_port(A3, hostname="third")
    harness.apply()
    assert harness.guests[A3].dhcp() == f"{IPS[A3]}/24"
    assert harness.one.dnsmasqs() == processes  # dnsmasq was reloaded, not restarted.


def test_port_can_be_set_administratively_down(harness: Harness) -> None:
    """Its tap goes down and it is reported as not wired, until it is set up again."""
    harness.set_port(A3, up=False)
    harness.apply()
    assert not harness.one.wired(A3)
    assert not harness.guests[A3].pings(IPS[A1])
    harness.set_port(A3, up=True)
    harness.apply()
    until(lambda: harness.one.wired(A3))
    until(lambda: harness.guests[A3].pings(IPS[A1]))


SENDER = """
import contextlib, socket, sys, time
with socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=60) as out:
    with contextlib.suppress(ConnectionError):
        while True:
            out.sendall(b"x" * 4096)
            time.sleep(0.005)
"""
TRANSFER_BYTES = 500_000


class Transfer:
    """A receiver that counts the bytes of a transfer and its longest gap."""

    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener
        self.bytes = 0
        self.gap_s = 0.0
        self.stopped = False

    def receive(self) -> None:
        """Receive until `stopped` is set; raise OSError if the connection breaks."""
        self._listener.settimeout(60)
        connection, _ = self._listener.accept()
        with connection:
            connection.settimeout(60)
            last = load_clock.now_s()
            while not self.stopped and (piece := connection.recv(65_536)):
                now = load_clock.now_s()
                self.gap_s, last = max(self.gap_s, now - last), now
                self.bytes += len(piece)


def run_transfer_during(
    harness: Harness, sender: Guest, namespace: str, address: str, during: Callable[[], None]
) -> Transfer:
    """Run a transfer until `TRANSFER_BYTES` have arrived after `during`, and return it."""
    listener = call_in_namespace(namespace, lambda: socket.create_server((address, 7001)))
    with listener:
        sender.start(sys.executable, "-c", SENDER, address, "7001")
        transfer = Transfer(listener)
        thread = threading.Thread(target=transfer.receive)
        thread.start()
        try:
            until(lambda: transfer.bytes > 0)
            during()
            expected_bytes = transfer.bytes + TRANSFER_BYTES
            until(lambda: transfer.bytes > expected_bytes)
        finally:
            transfer.stopped = True
            thread.join()
    return transfer


def test_flows_survive_agent_restarts(harness: Harness) -> None:
    """Tunnel and egress flows continue, and the new agents recreate no interface."""

    def restart() -> None:
        for host in (harness.one, harness.two):
            host.stop(signal.SIGKILL)
        before = list_interfaces(harness)
        time.sleep(0.3)
        for host in (harness.one, harness.two):
            host.api.report = None
            host.start()
        for host in (harness.one, harness.two):
            until(lambda host=host: host.api.report and host.api.report.ports, what=host.log())
        assert list_interfaces(harness) == before

    a1, a2 = harness.guests[A1], harness.guests[A2]
    tunnelled = run_transfer_during(harness, a1, a2.name, IPS[A2], restart)
    outbound = run_transfer_during(harness, a1, harness.one.machine, OUTSIDE, harness.one.stop)
    harness.one.start()
    for transfer in (tunnelled, outbound):
        assert transfer.gap_s < 0.5, transfer.gap_s


def list_interfaces(harness: Harness) -> list[str]:
    """Return the first host's interfaces with their indexes, which change on recreation."""
    namespaces = list_namespaces(harness.one.space)
    return [
        line
        for namespace in namespaces
        for line in run("ip", "-n", namespace, "-o", "link").splitlines()
    ]


def test_flows_survive_unrelated_rule_changes(harness: Harness) -> None:
    """Ten changes to rules and floating IPs lose no packet of a steady ping."""

    def change() -> None:
        for number in range(10):
            harness.set_group(WEB, *ALL_OUT, Rule("ingress", "IPv4", "tcp", 1000 + number, None))
            extra = FloatingIp(uuid(0x30, 2), f"203.0.113.{100 + number}", IPS[A3])
            floating = (*harness.cloud.router.floating[:1], extra)
            harness.cloud.router = msgspec.structs.replace(harness.cloud.router, floating=floating)
            harness.apply()

    a1 = harness.guests[A1]
    # Without a deadline, ping waits only two round trips for the last reply and may miss it.
    options = ("-i", "0.01", "-c", "300", "-w", "60")
    pinging = a1.start("ping", *options, OUTSIDE, stdout=subprocess.PIPE)
    transfer = run_transfer_during(harness, a1, harness.one.machine, OUTSIDE, change)
    output = pinging.communicate()[0].decode()
    assert transfer.gap_s < 0.5
    replies = {int(number) for number in re.findall(r"icmp_seq=(\d+) ttl", output)}
    assert set(range(1, 301)) - replies == set()


def test_agent_restart_restores_missing_configuration(harness: Harness) -> None:
    """Manually removed interfaces, routes, addresses and rules are all recreated."""
    namespace = harness.one.space
    router = next(name for name in list_namespaces(namespace) if "-r-" in name)
    run("ip", "-n", router, "route", "del", "default")
    run("ip", "-n", router, "addr", "del", f"{FLOATING}/32", "dev", f"port{GATEWAY_PORT[:11]}")
    run("ip", "-n", namespace, "link", "del", f"leg{INTERFACE_A[:11]}")
    run("ip", "-n", namespace, "link", "del", f"leg{DA1[:11]}")
    run(*command_in_namespace(namespace, "nft", "flush", "ruleset"))
    harness.one.stop()
    harness.one.api.report = None
    harness.one.start()
    until(lambda: harness.one.api.report and ROUTER in harness.one.api.report.routers)
    assert until(lambda: harness.comes_in(FLOATING, 22))
    assert harness.guests[A1].dhcp() == f"{IPS[A1]}/24"
    assert not frame_arrives(harness.guests[A1], harness.guests[A3], FORGED["another address"])


def test_removed_interface_is_recreated_immediately(harness: Harness) -> None:
    """The agent reacts to the kernel's notification without waiting for a full pass."""
    before = list_interfaces(harness)
    run("ip", "-n", harness.one.space, "link", "del", f"leg{INTERFACE_A[:11]}")
    until(
        lambda: len(list_interfaces(harness)) == len(before) and list_interfaces(harness) != before,
        5.0,
    )
    until(lambda: harness.comes_in(FLOATING, 22))


def test_moved_router_is_reachable(harness: Harness, cost: CostLimit) -> None:
    """After failover to another host, guests reach the router before table entries expire."""
    a1, a3 = harness.guests[A1], harness.guests[A3]
    assert a1.pings("10.0.0.1")
    harness.one.stop(signal.SIGKILL)
    router = next(name for name in list_namespaces(harness.one.space) if "-r-" in name)
    run("ip", "-n", router, "link", "set", f"port{INTERFACE_A[:11]}", "down")
    harness.cloud.version += 1
    state = harness.cloud.state("two")
    router_there = msgspec.structs.replace(harness.cloud.router, gateway=None, gateway_addresses=())
    harness.two.set_desired_state(msgspec.structs.replace(state, routers=(router_there,)))
    with cost.within(4):
        until(lambda: a3.pings("10.0.0.1") and a1.pings("10.0.0.1"))
    harness.cloud.version += 1
    harness.two.set_desired_state(harness.cloud.state("two"))
    harness.one.api.report = None
    harness.one.start()
    until(lambda: harness.one.api.report and ROUTER in harness.one.api.report.routers)
    until(lambda: a1.pings(OUTSIDE))


def test_ports_missing_from_the_desired_state_are_kept(harness: Harness) -> None:
    """The API's database may have been restored from a backup.

    Guests keep working, even after the agent restarts.
    """
    for _ in range(2):
        harness.cloud.version += 1
        report = harness.two.set_desired_state(
            HostState(f"v{harness.cloud.version}", "two", gone=())
        )
        assert {A2, B2} <= report.retained.keys()
        assert {A2, B2} <= set(report.ports)
        assert harness.guests[A2].pings(IPS[A1])
        harness.two.stop(signal.SIGKILL)
        harness.two.start()
    harness.cloud.version += 1
    report = harness.two.set_desired_state(
        HostState(f"v{harness.cloud.version}", "two", gone=(A2,))
    )
    assert A2 not in report.ports
    assert B2 in report.ports
    harness.apply()


def test_networks_that_are_no_longer_desired_are_removed(harness: Harness) -> None:
    """A host without ports keeps nothing of a network, and cleanup leaves nothing at all."""
    harness.cloud.version += 1
    empty = HostState(f"v{harness.cloud.version}", "two")
    report = harness.two.set_desired_state(empty)
    assert report.ports == ()
    until(lambda: list_namespaces(harness.two.space) == [harness.two.space])
    left = run("ip", "-n", harness.two.space, "-o", "link").splitlines()
    assert len(left) == 1
    for host in (harness.one, harness.two):
        host.stop()
        host.clean()
        assert list_namespaces(host.space) == []
        assert not Path("/run/ringstack", host.space).exists()
    assert "rs" not in harness.run_externally("ip", "-o", "link")


def test_hosts_have_distinct_namespaces(harness: Harness) -> None:
    hosts: list[Host] = [harness.one, harness.two]
    assert len({host.space for host in hosts}) == 2
