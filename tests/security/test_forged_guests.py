"""Guests that say they are somebody else, on two hosts with the real agent: by address, by tunnel, by port, by name and by patience.

A thief has a network of its own, with a port without port security, and a router. Its legs reach into a network that several
projects share, as the network's owner may have allowed, and its routes lead a neighbour's addresses to the thief's guest.
"""

from __future__ import annotations

import socket
import struct
import threading
import time
from collections.abc import Iterator
from contextlib import suppress

import pytest

from networkd.agent.netns import tool, within
from networkd.contract import (
    Address,
    AllowedPair,
    FloatingAddress,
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
from tests.support.network_lab import NODE_PORT, Guest, Lab, laboratory, run, until

pytestmark = pytest.mark.slow


def uuid(kind: int, number: int) -> str:
    """An id that begins differently for each thing."""
    return f"{kind:02x}{number:02x}{kind:02x}{number:02x}-0000-4000-8000-0000000000{number:02x}"


OWN, CAMPUS, PUBLIC = uuid(0xA, 1), uuid(0xB, 1), uuid(0xE, 1)
OWN4, OWN6, CAMPUS4, CAMPUS6 = uuid(0xA, 2), uuid(0xA, 3), uuid(0xB, 2), uuid(0xB, 3)
THIEF, VICTIM, BASE, NEIGHBOUR, KEEPER, FAR = (uuid(0xC, n) for n in range(1, 7))
OPEN, STRICT = uuid(0x20, 1), uuid(0x20, 2)
PLACES = {THIEF: OWN, **dict.fromkeys((VICTIM, BASE, NEIGHBOUR, KEEPER, FAR), CAMPUS)}
MACS = {port: f"fa:16:3e:00:0{number}:01" for number, port in enumerate(PLACES, 1)}
FOUR = {
    port: f"10.0.{int(net == CAMPUS)}.{number}1"
    for number, (port, net) in enumerate(PLACES.items(), 1)
}
SIX = {
    port: f"2001:db8:{'b' if net == CAMPUS else 'a'}::{number}1"
    for number, (port, net) in enumerate(PLACES.items(), 1)
}
WORLD, TUNNELS = "203.0.113.1", {"one": "172.31.0.1", "two": "172.31.0.2"}
CAMPUS_NUMBER, VXLAN_PORT = 1002, 4789
RESET = 4  # of the flags of TCP
FORGED_MAC = "02:00:00:00:00:66"
METADATA = "http://169.254.169.254/openstack/latest/user_data"


def guest_port(port: str, **more: object) -> Port:
    """A guest's port with an address of each version."""
    subnets = (CAMPUS4, CAMPUS6) if PLACES[port] == CAMPUS else (OWN4, OWN6)
    addresses = (Address(subnets[0], FOUR[port]), Address(subnets[1], SIX[port]))
    fields = {"owner": "compute:nova", "host": "one", "groups": (OPEN,), **more}
    return Port(port, PLACES[port], MACS[port], addresses, **fields)


def service_port(network: str, host: str) -> Port:
    """The port of a host's DHCP."""
    number, campus = 2 + (host == "two"), network == CAMPUS
    address = Address(CAMPUS4 if campus else OWN4, f"10.0.{int(campus)}.{number}")
    mac = f"fa:16:3e:ff:0{int(campus)}:0{number}"
    return Port(uuid(0xD, number + 2 * campus), network, mac, (address,), "network:dhcp", host=host)


PORTS = (
    guest_port(THIEF, guarded=False, project_id="thief"),
    guest_port(VICTIM, project_id="victim", hostname="db", named_us=1),
    guest_port(BASE, groups=(STRICT,), project_id="victim"),
    guest_port(NEIGHBOUR, project_id="thief", hostname="DB", named_us=2),
    # of the network's owner: without port security, and with a pair that is the victim's address
    guest_port(KEEPER, guarded=False, project_id="campus"),
    guest_port(FAR, host="two", pairs=(AllowedPair("", FOUR[VICTIM]),), project_id="campus"),
    *(service_port(network, host) for network in (OWN, CAMPUS) for host in TUNNELS),
)
ROUTER = Router(
    uuid(0x10, 1),
    ports=(
        RouterPort(uuid(0xF, 1), OWN, "fa:16:3e:01:00:01", (("10.0.0.1", 24),), ("10.0.0.0/24",)),
        RouterPort(
            uuid(0xF, 2), OWN, "fa:16:3e:01:00:02", (("2001:db8:a::1", 64),), ("2001:db8:a::/64",)
        ),
        RouterPort(
            uuid(0xF, 3), CAMPUS, "fa:16:3e:01:00:03", (("10.0.1.77", 24),), ("10.0.1.0/24",)
        ),
        RouterPort(
            uuid(0xF, 4),
            CAMPUS,
            "fa:16:3e:01:00:04",
            (("2001:db8:b::77", 64),),
            ("2001:db8:b::/64",),
        ),
    ),
    gateway=RouterPort(uuid(0xF, 5), PUBLIC, "fa:16:3e:01:00:05", (("203.0.113.10", 24),)),
    gateway_addresses=(WORLD,),
    routes=(
        Route(f"{FOUR[VICTIM]}/32", FOUR[THIEF]),
        Route(f"{SIX[VICTIM]}/128", SIX[THIEF]),
        Route("::/0", SIX[THIEF]),
    ),
    floating=(FloatingAddress(uuid(0x30, 1), "203.0.113.50", FOUR[THIEF]),),
)
ANY = tuple(Rule(way, version) for way in ("egress", "ingress") for version in ("IPv4", "IPv6"))
LOGS = tuple(
    Rule("ingress", version, "udp", 514, 514, (address,))
    for version, address in (("IPv4", f"{FOUR[VICTIM]}/32"), ("IPv6", f"{SIX[VICTIM]}/128"))
)
GROUPS = (Group(OPEN, rules=ANY), Group(STRICT, rules=(*ANY[:2], *LOGS)))


def network(name: str, host: str) -> Network:
    """A network of guests, as a host is told of it."""
    campus = name == CAMPUS
    letter, pair = ("b", (CAMPUS4, CAMPUS6)) if campus else ("a", (OWN4, OWN6))
    own = tuple(port for port in PORTS if port.network_id == name)
    modes = {"ipv6_ra_mode": "slaac", "ipv6_address_mode": "slaac"}
    return Network(
        name,
        "vxlan",
        CAMPUS_NUMBER if campus else 1001,
        project_id="campus" if campus else "thief",
        subnets=(
            Subnet(pair[0], f"10.0.{int(campus)}.0/24", 4, f"10.0.{int(campus)}.1"),
            Subnet(pair[1], f"2001:db8:{letter}::/64", 6, f"2001:db8:{letter}::1", **modes),
        ),
        ports=own,
        peers=tuple(address for other, address in TUNNELS.items() if other != host),
        dhcp_port=next(one.id for one in own if one.owner == "network:dhcp" and one.host == host),
    )


def state(host: str) -> HostState:
    """What a host is told."""
    networks = [network(OWN, host), network(CAMPUS, host)]
    if host == "one":
        outer = Subnet(uuid(0xE, 2), "203.0.113.0/24", 4, WORLD, dhcp=False)
        networks.append(Network(PUBLIC, "flat", 0, "public", 1500, external=True, subnets=(outer,)))
    return HostState("1", host, tuple(networks), (ROUTER,) if host == "one" else (), GROUPS)


# how an operator lets guests out: the machine forwards, in its own name
WAY_OUT = """add table ip nat; add chain ip nat out { type nat hook postrouting priority 100; }
add rule ip nat out ip saddr 203.0.113.0/24 masquerade"""


class Site:
    """Both hosts and all guests, with their addresses."""

    def __init__(self, lab: Lab) -> None:
        self.hosts = {name: lab.host(name, address) for name, address in TUNNELS.items()}
        lab.join(*self.hosts.values())
        for host in self.hosts.values():
            host.start()
        run(*tool(self.hosts["one"].machine, "sysctl", "-qw", "net.ipv4.ip_forward=1"))
        run(*tool(self.hosts["one"].machine, "nft", WAY_OUT))
        for name, host in self.hosts.items():
            assert not host.want(state(name)).faults
        self.guests = {
            port.id: lab.guest(self.hosts[port.host], f"g{port.id[3]}", port.id, port.mac)
            for port in PORTS
            if port.owner == "compute:nova"
        }
        for port, guest in self.guests.items():
            guest.plug()
            letter = "b" if PLACES[port] == CAMPUS else "a"
            guest("ip", "addr", "add", f"{FOUR[port]}/24", "dev", "eth0")
            guest("ip", "addr", "add", f"{SIX[port]}/64", "dev", "eth0", "nodad")
            guest("ip", "route", "add", "default", "via", f"10.0.{int(letter == 'b')}.1")
            guest("ip", "route", "add", "169.254.169.254", "via", f"10.0.{int(letter == 'b')}.2")
        thief = self.guests[THIEF]
        thief("ip", "route", "replace", "169.254.169.254", "via", "10.0.0.1")
        thief("ip", "-6", "route", "add", "2001:db8:b::/64", "via", "2001:db8:a::1")
        for port in (THIEF, KEEPER, FAR):  # who all write the victim's address
            self.guests[port]("sysctl", "-qw", "net.ipv4.conf.all.arp_ignore=1")
            self.guests[port]("ip", "addr", "add", f"{FOUR[VICTIM]}/32", "dev", "lo")
        thief("ip", "addr", "add", f"{SIX[VICTIM]}/128", "dev", "lo")
        until(lambda: thief.pings("10.0.0.1"), what="the router")
        until(lambda: self.guests[BASE].pings(FOUR[FAR]), what="the tunnel")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """All of it, made once."""
    with laboratory(tmp_path_factory.mktemp("lab")) as lab:
        yield Site(lab)


def opened(guest: Guest, family: int, address: str, port: int) -> socket.socket:
    """A UDP socket in a guest."""
    made = within(guest.name, lambda: socket.socket(family, socket.SOCK_DGRAM))
    made.bind((address, port))
    made.settimeout(1)
    return made


def ears(guest: Guest) -> socket.socket:
    """All frames that come to a guest."""
    made = within(
        guest.name, lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.ntohs(3))
    )
    made.bind(("eth0", 0))
    made.settimeout(1)
    return made


def octets(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", ""))


def hears(listener: socket.socket, sender: bytes) -> bool:
    """A frame of some sender comes within a second."""
    deadline = time.monotonic() + 1
    with suppress(TimeoutError):
        while time.monotonic() < deadline:
            if listener.recv(2000)[6:12] == sender:
                return True
    return False


def tunnelled(target: str) -> bytes:
    """An ARP question in a VXLAN packet for the shared network."""
    asked = socket.inet_aton("10.0.1.66"), bytes(6), socket.inet_aton(target)
    question = struct.pack("!HHBBH", 1, 0x0800, 6, 4, 1) + octets(FORGED_MAC) + b"".join(asked)
    frame = b"\xff" * 6 + octets(FORGED_MAC) + b"\x08\x06" + question
    return struct.pack("!II", 0x08000000, CAMPUS_NUMBER << 8) + frame


def test_loose_ends_of_one_guest_leave_room_for_others(site: Site) -> None:
    """Fragments of all guests are put together in one place, where first parts wait for the rest."""
    thief, victim = site.guests[THIEF], site.guests[VICTIM]
    for port in (VICTIM, NEIGHBOUR):
        site.guests[port]("ip", "link", "set", "eth0", "mtu", "1400")
    raw = within(thief.name, lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW))
    with raw:
        raw.bind(("eth0", 0))
        for number in range(8000):
            ends = socket.inet_aton(FOUR[THIEF]) + socket.inet_aton("10.0.0.2")
            head = struct.pack("!BBHHHBBH", 0x45, 0, 28, number, 0x2000, 64, 17, 0) + ends
            total = sum(struct.unpack("!10H", head))
            head = head[:10] + struct.pack("!H", ~(total % 0xFFFF) & 0xFFFF) + head[12:]
            raw.send(b"\xff" * 6 + octets(MACS[THIEF]) + b"\x08\x00" + head + bytes(8))
            if not number % 100:
                time.sleep(0.005)
        assert victim.pings(FOUR[NEIGHBOUR], "-s", "4000")


def test_a_guest_with_countless_macs_fills_no_host(site: Site) -> None:
    """Each is learned by the bridges and tunnels of every host of the network, for minutes. Its own goes on."""
    thief, spaces = site.guests[THIEF], [host.space for host in site.hosts.values()]

    def learned() -> int:
        return max(len(run(*tool(one, "bridge", "fdb", "show")).splitlines()) for one in spaces)

    before = learned()
    raw = within(thief.name, lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW))
    with raw:
        raw.bind(("eth0", 0))
        for number in range(8000):
            raw.send(
                b"\2" + bytes(5) + b"\2\x11" + struct.pack("!I", number) + b"\x88\xb5" + bytes(46)
            )
            if not number % 100:
                time.sleep(0.005)  # a cable of the lab holds so many
    assert before + 500 < learned() < before + 2500
    assert thief.pings("10.0.0.1")


@pytest.mark.parametrize("address", [WORLD, *TUNNELS.values()])
def test_a_guest_sends_into_no_tunnel(site: Site, address: str) -> None:
    """Not at the external network's gateway, which is the machine itself; not at the address of a node's tunnels; and not at another node's
    in this node's name, as it forwards and translates. What another node sends does arrive."""
    port = FAR if address == TUNNELS["two"] else VICTIM
    out = opened(site.guests[THIEF], socket.AF_INET, FOUR[THIEF], 0)
    with out, ears(site.guests[port]) as listener:
        for _ in range(3):
            out.sendto(tunnelled(FOUR[port]), (address, VXLAN_PORT))
        assert not hears(listener, octets(FORGED_MAC))
    node = within(
        site.hosts["two"].machine, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    )
    with node, ears(site.guests[VICTIM]) as listener:
        node.sendto(tunnelled(FOUR[VICTIM]), (TUNNELS["one"], VXLAN_PORT))
        assert hears(listener, octets(FORGED_MAC))


def test_guests_do_not_speak_with_the_daemons_of_nodes(site: Site) -> None:
    """At no address of the machine that they reach; what an operator runs there for guests is reached."""
    machine, thief = site.hosts["one"].machine, site.guests[THIEF]
    for port, open_ in ((NODE_PORT, False), (NODE_PORT + 1, False), (80, True)):
        with within(machine, lambda port=port: socket.create_server(("", port))):  # type: ignore[misc]
            assert [thief.reaches(one, port) for one in (WORLD, TUNNELS["one"])] == [open_] * 2


def test_metadata_is_told_to_nobody_else(site: Site) -> None:
    """Not through a router by a neighbour's address, nor on the network itself by a port without port security or with an allowed pair.

    Each still gets its own, by the router as well as by DHCP's port.
    """
    for port in (THIEF, KEEPER, FAR, VICTIM):
        guest = site.guests[port]
        assert f"/compute/metadata/{port}/" in guest(
            "curl", "-s", "-m", "5", "--interface", FOUR[port], METADATA
        )
        if port != VICTIM:
            lies = guest(
                "curl", "-s", "-m", "1", "--interface", FOUR[VICTIM], METADATA, check=False
            )
            assert "/compute/metadata/" not in lies


@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6])
def test_a_router_carries_no_forged_neighbour(site: Site, family: int) -> None:
    """A security group that lets one neighbour in is not deceived by its address from elsewhere, though a route leads that address there."""
    book = FOUR if family == socket.AF_INET else SIX
    with opened(site.guests[BASE], family, book[BASE], 514) as inbox:
        for port, arrives in ((VICTIM, True), (THIEF, False)):
            with opened(site.guests[port], family, book[VICTIM], 0) as out:
                for _ in range(3):
                    out.sendto(port.encode(), (book[BASE], 514))
            if arrives:
                assert inbox.recv(99) == port.encode()
                inbox.recv(99), inbox.recv(99)
            else:
                with pytest.raises(TimeoutError):
                    inbox.recv(99)


def test_a_strangers_router_is_nobodys_gateway(site: Site) -> None:
    """It has a leg on the shared network, but not the gateway's address: it advertises at home alone."""
    until(lambda: "via fe80::" in site.guests[THIEF]("ip", "-6", "route", "show", "default"), 20)
    assert "via" not in site.guests[VICTIM]("ip", "-6", "route", "show", "default")


def in_fragments(port: int) -> tuple[bytes, bytes]:
    """A datagram of the neighbour to the victim, in two frames: an extension header alone, then UDP and its port.

    The kernel puts fragments together before they are judged, and drops a first one that hides what it carries (RFC 8200 section 4.5).
    """
    source, target = (socket.inet_pton(socket.AF_INET6, SIX[one]) for one in (NEIGHBOUR, VICTIM))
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


def test_nobody_answers_the_dhcp_of_a_neighbour(site: Site) -> None:
    """From whatever port: neither a guest on the same network, nor one behind a router with a server's port."""
    tries = (
        (NEIGHBOUR, socket.AF_INET, 6767, 68),
        (NEIGHBOUR, socket.AF_INET6, 5470, 546),
        (THIEF, socket.AF_INET, 67, 68),
        (THIEF, socket.AF_INET6, 547, 546),
    )
    for port, family, source, target in tries:
        book = FOUR if family == socket.AF_INET else SIX
        client = opened(site.guests[VICTIM], family, book[VICTIM], target)
        with client, opened(site.guests[port], family, book[port], source) as out:
            for _ in range(3):
                out.sendto(b"an offer", (book[VICTIM], target))
            with pytest.raises(TimeoutError):
                client.recv(99)
    with opened(site.guests[VICTIM], socket.AF_INET6, SIX[VICTIM], 546) as client:
        with ears(site.guests[NEIGHBOUR]) as raw:
            for frame in in_fragments(546):
                raw.send(frame)
        with pytest.raises(TimeoutError):
            client.recv(99)


def test_a_neighbours_name_is_not_taken(site: Site) -> None:
    """Both servers are called so; the one that had the name first is found by it."""
    found = site.guests[BASE]("busybox", "nslookup", "db.openstacklocal", "10.0.1.2", check=False)
    assert FOUR[VICTIM] in found
    assert FOUR[NEIGHBOUR] not in found


def test_slow_questions_hold_nobodys_place(site: Site) -> None:
    """Guests who never finish asking have their own places taken, and no others; after a while they are sent away."""
    held = []
    for port in (KEEPER, NEIGHBOUR, BASE):
        for _ in range(4):
            link = within(
                site.guests[port].name, lambda: socket.create_connection(("169.254.169.254", 80), 5)
            )
            link.sendall(
                b"POST /openstack/latest/password HTTP/1.1\r\nHost: m\r\nContent-Length: 9\r\n\r\nx"
            )
            held.append(link)
    asks = ("curl", "-s", "-m", "3", "-o", "/dev/null", "-w", "%{http_code}", METADATA)
    assert site.guests[KEEPER](*asks) == "503"
    threads = []
    codes: list[str] = []
    for _ in range(4):
        threads.append(threading.Thread(target=lambda: codes.append(site.guests[VICTIM](*asks))))
        threads[-1].start()
    for thread in threads:
        thread.join()
    assert codes == ["200"] * 4
    for link in held:
        link.settimeout(15)
        assert b" 408 " in link.recv(200)
        link.close()


def test_a_stray_segment_resets_nothing(site: Site) -> None:
    """A segment outside the window that the router knows of is dropped; answered by the router itself, it would end the guest's connection."""
    machine, thief = site.hosts["one"].machine, site.guests[THIEF]
    with within(machine, lambda: socket.create_server((WORLD, 8000))) as listener:
        client = within(
            thief.name, lambda: socket.create_connection((WORLD, 8000), 3, (FOUR[THIEF], 0))
        )
        server, (address, port) = listener.accept()
    with (
        client,
        server,
        within(machine, lambda: socket.socket(socket.AF_INET, socket.SOCK_RAW, 6)) as raw,
    ):
        head = struct.pack("!HHIIBBHHH", 8000, port, 1, 1, 0x50, 0x18, 500, 0, 0)
        total = sum(struct.unpack("!10H", head)) + 6 + len(head)
        total += sum(struct.unpack("!4H", socket.inet_aton(WORLD) + socket.inet_aton(address)))
        total = (total & 0xFFFF) + (total >> 16)
        total = (total & 0xFFFF) + (total >> 16)
        raw.sendto(head[:16] + struct.pack("!H", ~total & 0xFFFF) + head[18:], (address, 0))
        raw.settimeout(0.5)
        with suppress(TimeoutError):
            while answer := raw.recv(2000):
                assert not answer[33] & RESET
        client.sendall(b"?")
        server.settimeout(2)
        assert server.recv(1) == b"?"
