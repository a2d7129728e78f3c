"""Spoofing and denial-of-service attacks by guests, on two hosts with real agents.

The attacks use forged addresses, tunnels, ports and names, and slow requests.

The attacker has its own network, a port without port security, and a router. With the owner's
permission, the router has interfaces on a shared network. Its routes send a neighbour's addresses
to the attacker's guest.
"""

from __future__ import annotations

import socket
import struct
import threading
import time
from collections.abc import Iterator
from contextlib import suppress

import pytest

from networkd.agent.netns import call_in_namespace, command_in_namespace
from networkd.contract import (
    Address,
    AllowedPair,
    FloatingIp,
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
from tests.support.labs.network_lab import NODE_PORT, Guest, Lab, laboratory, run, until

pytestmark = pytest.mark.slow


def uuid(kind: int, number: int) -> str:
    """Return a UUID whose prefix differs for each resource."""
    return f"{kind:02x}{number:02x}{kind:02x}{number:02x}-0000-4000-8000-0000000000{number:02x}"


OWN_NET, SHARED_NET, PUBLIC_NET = uuid(0xA, 1), uuid(0xB, 1), uuid(0xE, 1)
OWN4, OWN6, SHARED4, SHARED6 = uuid(0xA, 2), uuid(0xA, 3), uuid(0xB, 2), uuid(0xB, 3)
ATTACKER, VICTIM, LOG_SERVER, NEIGHBOUR, UNSECURED, REMOTE = (uuid(0xC, n) for n in range(1, 7))
OPEN, STRICT = uuid(0x20, 1), uuid(0x20, 2)
PORT_NETWORKS = {
    ATTACKER: OWN_NET,
    **dict.fromkeys((VICTIM, LOG_SERVER, NEIGHBOUR, UNSECURED, REMOTE), SHARED_NET),
}
MACS = {port: f"fa:16:3e:00:0{number}:01" for number, port in enumerate(PORT_NETWORKS, 1)}
IPV4 = {
    port: f"10.0.{int(net == SHARED_NET)}.{number}1"
    for number, (port, net) in enumerate(PORT_NETWORKS.items(), 1)
}
IPV6 = {
    port: f"2001:db8:{'b' if net == SHARED_NET else 'a'}::{number}1"
    for number, (port, net) in enumerate(PORT_NETWORKS.items(), 1)
}
EXTERNAL_GATEWAY, TUNNELS = "203.0.113.1", {"one": "172.31.0.1", "two": "172.31.0.2"}
SHARED_VNI, VXLAN_PORT = 1002, 4789
RESET = 4  # The RST bit of the TCP flags.
FORGED_MAC = "02:00:00:00:00:66"
METADATA = "http://169.254.169.254/openstack/latest/user_data"


def guest_port(port: str, **more: object) -> Port:
    """Return a guest's port with one IPv4 and one IPv6 address."""
    subnets = (SHARED4, SHARED6) if PORT_NETWORKS[port] == SHARED_NET else (OWN4, OWN6)
    addresses = (Address(subnets[0], IPV4[port]), Address(subnets[1], IPV6[port]))
    fields = {"owner": "compute:nova", "host": "one", "groups": (OPEN,), **more}
    return Port(port, PORT_NETWORKS[port], MACS[port], addresses, **fields)


def service_port(network: str, host: str) -> Port:
    """Return a host's DHCP port on a network."""
    number, shared = 2 + (host == "two"), network == SHARED_NET
    address = Address(SHARED4 if shared else OWN4, f"10.0.{int(shared)}.{number}")
    mac = f"fa:16:3e:ff:0{int(shared)}:0{number}"
    return Port(uuid(0xD, number + 2 * shared), network, mac, (address,), "network:dhcp", host=host)


PORTS = (
    guest_port(ATTACKER, port_security=False, project_id="thief"),
    guest_port(VICTIM, project_id="victim", hostname="db", hostname_set_us=1),
    guest_port(LOG_SERVER, groups=(STRICT,), project_id="victim"),
    guest_port(NEIGHBOUR, project_id="thief", hostname="DB", hostname_set_us=2),
    # Ports of the network's owner: one without port security, and one with the victim's address as
    # an allowed pair.
    guest_port(UNSECURED, port_security=False, project_id="campus"),
    guest_port(REMOTE, host="two", pairs=(AllowedPair("", IPV4[VICTIM]),), project_id="campus"),
    *(service_port(network, host) for network in (OWN_NET, SHARED_NET) for host in TUNNELS),
)
ROUTER = Router(
    uuid(0x10, 1),
    ports=(
        RouterPort(
            uuid(0xF, 1), OWN_NET, "fa:16:3e:01:00:01", (("10.0.0.1", 24),), ("10.0.0.0/24",)
        ),
        RouterPort(
            uuid(0xF, 2),
            OWN_NET,
            "fa:16:3e:01:00:02",
            (("2001:db8:a::1", 64),),
            ("2001:db8:a::/64",),
        ),
        RouterPort(
            uuid(0xF, 3), SHARED_NET, "fa:16:3e:01:00:03", (("10.0.1.77", 24),), ("10.0.1.0/24",)
        ),
        RouterPort(
            uuid(0xF, 4),
            SHARED_NET,
            "fa:16:3e:01:00:04",
            (("2001:db8:b::77", 64),),
            ("2001:db8:b::/64",),
        ),
    ),
    gateway=RouterPort(uuid(0xF, 5), PUBLIC_NET, "fa:16:3e:01:00:05", (("203.0.113.10", 24),)),
    gateway_addresses=(EXTERNAL_GATEWAY,),
    routes=(
        Route(f"{IPV4[VICTIM]}/32", IPV4[ATTACKER]),
        Route(f"{IPV6[VICTIM]}/128", IPV6[ATTACKER]),
        Route("::/0", IPV6[ATTACKER]),
    ),
    floating=(FloatingIp(uuid(0x30, 1), "203.0.113.50", IPV4[ATTACKER]),),
)
ALLOW_ALL = tuple(
    Rule(way, version) for way in ("egress", "ingress") for version in ("IPv4", "IPv6")
)
SYSLOG_RULES = tuple(
    Rule("ingress", version, "udp", 514, 514, (address,))
    for version, address in (("IPv4", f"{IPV4[VICTIM]}/32"), ("IPv6", f"{IPV6[VICTIM]}/128"))
)
GROUPS = (Group(OPEN, rules=ALLOW_ALL), Group(STRICT, rules=(*ALLOW_ALL[:2], *SYSLOG_RULES)))


def network(name: str, host: str) -> Network:
    """Return a guest network as it appears in a host's desired state."""
    shared = name == SHARED_NET
    letter, pair = ("b", (SHARED4, SHARED6)) if shared else ("a", (OWN4, OWN6))
    network_ports = tuple(port for port in PORTS if port.network_id == name)
    modes = {"ipv6_ra_mode": "slaac", "ipv6_address_mode": "slaac"}
    return Network(
        name,
        "vxlan",
        SHARED_VNI if shared else 1001,
        project_id="campus" if shared else "thief",
        subnets=(
            Subnet(pair[0], f"10.0.{int(shared)}.0/24", 4, f"10.0.{int(shared)}.1"),
            Subnet(pair[1], f"2001:db8:{letter}::/64", 6, f"2001:db8:{letter}::1", **modes),
        ),
        ports=network_ports,
        peers=tuple(address for other, address in TUNNELS.items() if other != host),
        dhcp_port=next(
            candidate.id
            for candidate in network_ports
            if candidate.owner == "network:dhcp" and candidate.host == host
        ),
    )


def desired_state(host: str) -> HostState:
    """Return the desired state of a host."""
    networks = [network(OWN_NET, host), network(SHARED_NET, host)]
    if host == "one":
        external_subnet = Subnet(uuid(0xE, 2), "203.0.113.0/24", 4, EXTERNAL_GATEWAY, dhcp=False)
        networks.append(
            Network(
                PUBLIC_NET, "flat", 0, "public", 1500, external=True, subnets=(external_subnet,)
            )
        )
    return HostState("1", host, tuple(networks), (ROUTER,) if host == "one" else (), GROUPS)


# The NAT rules with which an operator gives guests egress through the machine.
EGRESS_NAT = """add table ip nat; add chain ip nat out { type nat hook postrouting priority 100; }
add rule ip nat out ip saddr 203.0.113.0/24 masquerade"""


class Harness:
    """Both hosts and all guests, with their addresses configured."""

    def __init__(self, lab: Lab) -> None:
        self.hosts = {name: lab.host(name, address) for name, address in TUNNELS.items()}
        lab.join(*self.hosts.values())
        for host in self.hosts.values():
            host.start()
        run(
            *command_in_namespace(
                self.hosts["one"].machine, "sysctl", "-qw", "net.ipv4.ip_forward=1"
            )
        )
        run(*command_in_namespace(self.hosts["one"].machine, "nft", EGRESS_NAT))
        for name, host in self.hosts.items():
            assert not host.set_desired_state(desired_state(name)).faults
        self.guests = {
            port.id: lab.guest(self.hosts[port.host], f"g{port.id[3]}", port.id, port.mac)
            for port in PORTS
            if port.owner == "compute:nova"
        }
        for port, guest in self.guests.items():
            guest.plug()
            letter = "b" if PORT_NETWORKS[port] == SHARED_NET else "a"
            guest("ip", "addr", "add", f"{IPV4[port]}/24", "dev", "eth0")
            guest("ip", "addr", "add", f"{IPV6[port]}/64", "dev", "eth0", "nodad")
            guest("ip", "route", "add", "default", "via", f"10.0.{int(letter == 'b')}.1")
            guest("ip", "route", "add", "169.254.169.254", "via", f"10.0.{int(letter == 'b')}.2")
        attacker = self.guests[ATTACKER]
        attacker("ip", "route", "replace", "169.254.169.254", "via", "10.0.0.1")
        attacker("ip", "-6", "route", "add", "2001:db8:b::/64", "via", "2001:db8:a::1")
        for port in (ATTACKER, UNSECURED, REMOTE):  # These guests all spoof the victim's address.
            self.guests[port]("sysctl", "-qw", "net.ipv4.conf.all.arp_ignore=1")
            self.guests[port]("ip", "addr", "add", f"{IPV4[VICTIM]}/32", "dev", "lo")
        attacker("ip", "addr", "add", f"{IPV6[VICTIM]}/128", "dev", "lo")
        until(lambda: attacker.pings("10.0.0.1"), what="the router")
        until(lambda: self.guests[LOG_SERVER].pings(IPV4[REMOTE]), what="the tunnel")


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Harness]:
    """Yield one lab for all tests."""
    with laboratory(tmp_path_factory.mktemp("lab")) as lab:
        yield Harness(lab)


def open_udp_socket(guest: Guest, family: int, address: str, port: int) -> socket.socket:
    """Open a bound UDP socket in a guest."""
    udp_socket = call_in_namespace(guest.name, lambda: socket.socket(family, socket.SOCK_DGRAM))
    udp_socket.bind((address, port))
    udp_socket.settimeout(1)
    return udp_socket


def open_raw_socket(guest: Guest) -> socket.socket:
    """Open a raw socket that receives all frames that reach a guest."""
    raw_socket = call_in_namespace(
        guest.name, lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.ntohs(3))
    )
    raw_socket.bind(("eth0", 0))
    raw_socket.settimeout(1)
    return raw_socket


def octets(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", ""))


def receives_frame_from(listener: socket.socket, sender: bytes) -> bool:
    """Return True if a frame from the MAC address `sender` arrives within a second."""
    deadline = time.monotonic() + 1
    with suppress(TimeoutError):
        while time.monotonic() < deadline:
            if listener.recv(2000)[6:12] == sender:
                return True
    return False


def vxlan_arp_request(target: str) -> bytes:
    """Return an ARP request for the shared network, wrapped in a VXLAN header."""
    addresses = socket.inet_aton("10.0.1.66"), bytes(6), socket.inet_aton(target)
    arp_request = (
        struct.pack("!HHBBH", 1, 0x0800, 6, 4, 1) + octets(FORGED_MAC) + b"".join(addresses)
    )
    frame = b"\xff" * 6 + octets(FORGED_MAC) + b"\x08\x06" + arp_request
    return struct.pack("!II", 0x08000000, SHARED_VNI << 8) + frame


def test_fragment_flood_does_not_block_other_guests(harness: Harness) -> None:
    """All guests share one reassembly queue, in which first fragments wait for the rest."""
    attacker, victim = harness.guests[ATTACKER], harness.guests[VICTIM]
    for port in (VICTIM, NEIGHBOUR):
        harness.guests[port]("ip", "link", "set", "eth0", "mtu", "1400")
    raw = call_in_namespace(attacker.name, lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW))
    with raw:
        raw.bind(("eth0", 0))
        for number in range(8000):
            addresses = socket.inet_aton(IPV4[ATTACKER]) + socket.inet_aton("10.0.0.2")
            head = struct.pack("!BBHHHBBH", 0x45, 0, 28, number, 0x2000, 64, 17, 0) + addresses
            total = sum(struct.unpack("!10H", head))
            head = head[:10] + struct.pack("!H", ~(total % 0xFFFF) & 0xFFFF) + head[12:]
            raw.send(b"\xff" * 6 + octets(MACS[ATTACKER]) + b"\x08\x00" + head + bytes(8))
            if not number % 100:
                time.sleep(0.005)
        assert victim.pings(IPV4[NEIGHBOUR], "-s", "4000")


def test_mac_flood_does_not_fill_host_tables(harness: Harness) -> None:
    """Every host's bridges and tunnels keep a learned MAC for minutes.

    The guest's real MAC keeps working.
    """
    attacker, namespaces = harness.guests[ATTACKER], [host.space for host in harness.hosts.values()]

    def learned() -> int:
        return max(
            len(run(*command_in_namespace(namespace, "bridge", "fdb", "show")).splitlines())
            for namespace in namespaces
        )

    before = learned()
    raw = call_in_namespace(attacker.name, lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW))
    with raw:
        raw.bind(("eth0", 0))
        for number in range(8000):
            raw.send(
                b"\2" + bytes(5) + b"\2\x11" + struct.pack("!I", number) + b"\x88\xb5" + bytes(46)
            )
            if not number % 100:
                time.sleep(0.005)  # Pause, because the lab's links have a limited queue.
    assert before + 500 < learned() < before + 2500
    assert attacker.pings("10.0.0.1")


@pytest.mark.parametrize("address", [EXTERNAL_GATEWAY, *TUNNELS.values()])
def test_guest_cannot_inject_into_vxlan_tunnel(harness: Harness, address: str) -> None:
    """Injection fails at the external gateway, the local node and, via NAT, other nodes.

    Tunnel packets from a real node still arrive.
    """
    port = REMOTE if address == TUNNELS["two"] else VICTIM
    out = open_udp_socket(harness.guests[ATTACKER], socket.AF_INET, IPV4[ATTACKER], 0)
    with out, open_raw_socket(harness.guests[port]) as listener:
        for _ in range(3):
            out.sendto(vxlan_arp_request(IPV4[port]), (address, VXLAN_PORT))
        assert not receives_frame_from(listener, octets(FORGED_MAC))
    node = call_in_namespace(
        harness.hosts["two"].machine, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    )
    with node, open_raw_socket(harness.guests[VICTIM]) as listener:
        node.sendto(vxlan_arp_request(IPV4[VICTIM]), (TUNNELS["one"], VXLAN_PORT))
        assert receives_frame_from(listener, octets(FORGED_MAC))


def test_guests_cannot_reach_node_daemons(harness: Harness) -> None:
    """Daemon ports are blocked on all host addresses, but other services are reachable."""
    machine, attacker = harness.hosts["one"].machine, harness.guests[ATTACKER]
    for port, reachable in ((NODE_PORT, False), (NODE_PORT + 1, False), (80, True)):
        with call_in_namespace(machine, lambda port=port: socket.create_server(("", port))):  # type: ignore[misc]
            assert [
                attacker.reaches(address, port) for address in (EXTERNAL_GATEWAY, TUNNELS["one"])
            ] == [reachable] * 2


def test_spoofed_address_does_not_reveal_metadata(harness: Harness) -> None:
    """Spoofing fails through a router, without port security and with an allowed pair.

    Each guest still gets its own metadata, through the router or the DHCP port.
    """
    for port in (ATTACKER, UNSECURED, REMOTE, VICTIM):
        guest = harness.guests[port]
        assert f"/compute/metadata/{port}/" in guest(
            "curl", "-s", "-m", "5", "--interface", IPV4[port], METADATA
        )
        if port != VICTIM:
            spoofed = guest(
                "curl", "-s", "-m", "1", "--interface", IPV4[VICTIM], METADATA, check=False
            )
            assert "/compute/metadata/" not in spoofed


@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6])
def test_router_drops_spoofed_neighbour_address(harness: Harness, family: int) -> None:
    """A security group that allows one neighbour is not bypassed by a crafted route."""
    addresses = IPV4 if family == socket.AF_INET else IPV6
    with open_udp_socket(harness.guests[LOG_SERVER], family, addresses[LOG_SERVER], 514) as inbox:
        for port, arrives in ((VICTIM, True), (ATTACKER, False)):
            with open_udp_socket(harness.guests[port], family, addresses[VICTIM], 0) as out:
                for _ in range(3):
                    out.sendto(port.encode(), (addresses[LOG_SERVER], 514))
            if arrives:
                assert inbox.recv(99) == port.encode()
                inbox.recv(99), inbox.recv(99)
            else:
                with pytest.raises(TimeoutError):
                    inbox.recv(99)


def test_foreign_router_does_not_advertise_on_shared_network(harness: Harness) -> None:
    """The router lacks the gateway address there, so it advertises only on its own network."""
    until(
        lambda: "via fe80::" in harness.guests[ATTACKER]("ip", "-6", "route", "show", "default"), 20
    )
    assert "via" not in harness.guests[VICTIM]("ip", "-6", "route", "show", "default")


def fragmented_datagram(port: int) -> tuple[bytes, bytes]:
    """Return a UDP datagram to the victim as two fragments, the first hiding the port.

    The first fragment holds only an extension header. The kernel reassembles fragments before
    filtering, and drops a first fragment without its transport header (RFC 8200 section 4.5).
    """
    source, target = (
        socket.inet_pton(socket.AF_INET6, IPV6[port_id]) for port_id in (NEIGHBOUR, VICTIM)
    )
    datagram = struct.pack("!HHHH", 547, port, 16, 0) + b"an offer"
    total = sum(struct.unpack("!24H", source + target + datagram)) + len(datagram) + 17
    total = (total & 0xFFFF) + (total >> 16)
    datagram = datagram[:6] + struct.pack("!H", ~total & 0xFFFF) + datagram[8:]
    ether = octets(MACS[VICTIM]) + octets(MACS[NEIGHBOUR]) + b"\x86\xdd"
    padded = struct.pack("!BBBB4x", 17, 0, 1, 4)

    def frame(part: bytes, offset: int, more: int) -> bytes:
        head = struct.pack("!IHBB", 6 << 28, 8 + len(part), 44, 64) + source + target
        return ether + head + struct.pack("!BBHI", 60, 0, offset | more, 7) + part

    return frame(padded, 0, 1), frame(datagram, 8, 0)


def test_guests_cannot_send_dhcp_replies_to_neighbours(harness: Harness) -> None:
    """This holds for any source port, on the same network and from behind a router."""
    attempts = (
        (NEIGHBOUR, socket.AF_INET, 6767, 68),
        (NEIGHBOUR, socket.AF_INET6, 5470, 546),
        (ATTACKER, socket.AF_INET, 67, 68),
        (ATTACKER, socket.AF_INET6, 547, 546),
    )
    for port, family, source, target in attempts:
        addresses = IPV4 if family == socket.AF_INET else IPV6
        client = open_udp_socket(harness.guests[VICTIM], family, addresses[VICTIM], target)
        with client, open_udp_socket(harness.guests[port], family, addresses[port], source) as out:
            for _ in range(3):
                out.sendto(b"an offer", (addresses[VICTIM], target))
            with pytest.raises(TimeoutError):
                client.recv(99)
    with open_udp_socket(harness.guests[VICTIM], socket.AF_INET6, IPV6[VICTIM], 546) as client:
        with open_raw_socket(harness.guests[NEIGHBOUR]) as raw:
            for frame in fragmented_datagram(546):
                raw.send(frame)
        with pytest.raises(TimeoutError):
            client.recv(99)


def test_dns_name_of_neighbour_cannot_be_taken_over(harness: Harness) -> None:
    """Two servers have the same name, and it resolves to the one that had it first."""
    lookup = harness.guests[LOG_SERVER](
        "busybox", "nslookup", "db.openstacklocal", "10.0.1.2", check=False
    )
    assert IPV4[VICTIM] in lookup
    assert IPV4[NEIGHBOUR] not in lookup


def test_slow_metadata_requests_do_not_block_other_guests(harness: Harness) -> None:
    """Unfinished requests use only their own guest's slots, and time out eventually."""
    connections = []
    for port in (UNSECURED, NEIGHBOUR, LOG_SERVER):
        for _ in range(4):
            connection = call_in_namespace(
                harness.guests[port].name,
                lambda: socket.create_connection(("169.254.169.254", 80), 5),
            )
            connection.sendall(
                b"POST /openstack/latest/password HTTP/1.1\r\nHost: m\r\nContent-Length: 9\r\n\r\nx"
            )
            connections.append(connection)
    curl = ("curl", "-s", "-m", "3", "-o", "/dev/null", "-w", "%{http_code}", METADATA)
    assert harness.guests[UNSECURED](*curl) == "503"
    threads = []
    codes: list[str] = []
    for _ in range(4):
        threads.append(threading.Thread(target=lambda: codes.append(harness.guests[VICTIM](*curl))))
        threads[-1].start()
    for thread in threads:
        thread.join()
    assert codes == ["200"] * 4
    for connection in connections:
        connection.settimeout(15)
        assert b" 408 " in connection.recv(200)
        connection.close()


def test_out_of_window_segment_does_not_reset_connection(harness: Harness) -> None:
    """The router must drop the segment, because its own RST would end the connection."""
    machine, attacker = harness.hosts["one"].machine, harness.guests[ATTACKER]
    with call_in_namespace(
        machine, lambda: socket.create_server((EXTERNAL_GATEWAY, 8000))
    ) as listener:
        client = call_in_namespace(
            attacker.name,
            lambda: socket.create_connection((EXTERNAL_GATEWAY, 8000), 3, (IPV4[ATTACKER], 0)),
        )
        server, (address, port) = listener.accept()
    with (
        client,
        server,
        call_in_namespace(
            machine, lambda: socket.socket(socket.AF_INET, socket.SOCK_RAW, 6)
        ) as raw,
    ):
        head = struct.pack("!HHIIBBHHH", 8000, port, 1, 1, 0x50, 0x18, 500, 0, 0)
        total = sum(struct.unpack("!10H", head)) + 6 + len(head)
        total += sum(
            struct.unpack("!4H", socket.inet_aton(EXTERNAL_GATEWAY) + socket.inet_aton(address))
        )
        total = (total & 0xFFFF) + (total >> 16)
        total = (total & 0xFFFF) + (total >> 16)
        raw.sendto(head[:16] + struct.pack("!H", ~total & 0xFFFF) + head[18:], (address, 0))
        raw.settimeout(0.5)
        with suppress(TimeoutError):
            while packet := raw.recv(2000):
                assert not packet[33] & RESET
        client.sendall(b"?")
        server.settimeout(2)
        assert server.recv(1) == b"?"
