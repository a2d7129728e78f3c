"""What a host's kernel remembers of guests' connections gives nobody a right, and no project takes it from the others.

The real Networking API and the real agent; guests are namespaces behind its taps.
"""

from __future__ import annotations

import itertools
import re
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from networkd.agent.netns import tool, within
from networkd.plan.conntrack_limits import NAME
from networkd.plan.host_config import HostConfig
from networkd.plan.state import plan
from networkd.plan.step import Rules, transaction
from networkd.port_api import PortAPI
from tests.support.network_harness import NetworkHarness
from tests.support.network_lab import Guest, laboratory, run, until

pytestmark = pytest.mark.slow

NODE = "node1"
VISITORS = 2000
SMALL_TABLE = 16_384  # connections
SHARE = 2048  # of a project
WORDS = itertools.count()


class Cloud:
    """One host: what the API says is made by the agent, what the agent says is told to the API."""

    def __init__(self, directory: Path, lab: Any) -> None:
        (directory / "site").mkdir()
        self.lab, self.site = lab, NetworkHarness(directory / "site")
        self.host = lab.host(NODE, "192.0.2.1")
        run("ip", "-n", self.host.machine, "link", "add", "under", "type", "veth")
        run("ip", "-n", self.host.machine, "addr", "add", "192.0.2.1/24", "dev", "under")
        run("ip", "-n", self.host.machine, "link", "set", "under", "up")
        self.site.host(NODE)
        self.host.start()
        self._groups: dict[str, str] = {}

    def sync(self) -> None:
        """Have the agent do what the API says."""
        report = self.host.want(self.site.state(NODE), 30.0)
        self.site.call("POST", f"//host/{NODE}", msgspec.to_builtins(report), who="cloud:service")
        assert report.faults == {}

    def port(self, network: dict[str, Any], **more: object) -> dict[str, Any]:
        """A port of a guest of this host."""
        given = {"binding:host_id": NODE, "device_owner": "compute:nova", **more}
        return self.site.make("port", who="admin", network_id=network["id"], **given)

    def let_go(self, port: dict[str, Any]) -> None:
        """Remove a port as Compute does once the machine is gone: its address is free at once."""

        async def remove() -> None:
            async with self.site.service.database.write() as db:
                await PortAPI(self.site.service).delete_port(db, port["id"], port["device_id"])

        self.site.run(remove())

    def guests(self, ports: list[dict[str, Any]], name: str) -> list[Guest]:
        """Their guests, with their addresses."""
        self.sync()
        made = []
        for number, port in enumerate(ports):
            guest = self.lab.guest(self.host, f"{name}{number}", port["id"], port["mac_address"])
            guest.plug()
            address = port["fixed_ips"][0]["ip_address"]
            guest("ip", "addr", "add", f"{address}/24", "dev", "eth0")
            made.append(guest)
        return made

    def group(self, name: str, *directions: str) -> str:
        """The security group of that name; when it is new it lets UDP pass in these directions."""
        if name not in self._groups:
            made = self.site.make("security_group", who="admin", name=name)["id"]
            self._groups[name] = made
            found = self.site.list("security_group_rule", f"security_group_id={made}", who="admin")
            for one in found:
                self.site.call("DELETE", f"/security-group-rules/{one['id']}", who="admin")
            for direction in directions:
                self.rule(made, direction)
        return self._groups[name]

    def rule(self, group: str, direction: str, **more: object) -> str:
        """Another rule."""
        given = {"ethertype": "IPv4", "protocol": "udp", **more}
        made = self.site.make(
            "security_group_rule",
            who="admin",
            security_group_id=group,
            direction=direction,
            **given,
        )
        return str(made["id"])

    def inside(self, *command: str) -> str:
        """A command in the host's namespace."""
        return run(*tool(self.host.space, *command))

    def shrink(self, tracked_max: int = SMALL_TABLE) -> None:
        """The agent ends, and leaves shares of a small table, without the limit on new connections in a second, which would make tests take long."""
        self.host.stop()
        wanted = plan(self.site.state(NODE), HostConfig(self.host.space, tracked_max=tracked_max))
        (table,) = (one for one in wanted.spaces[self.host.space].tables if one.name == NAME)
        slow = re.sub("limit rate over .* drop\n", "", table.text)
        text = transaction(Rules("", (msgspec.structs.replace(table, text=slow),)))
        subprocess.run(tool(self.host.space, "nft", "-f", "-"), input=text.encode(), check=True)

    def tracked(self) -> int:
        """How many connections the guests of the host have."""
        return int(self.inside("cat", "/proc/sys/net/netfilter/nf_conntrack_count"))


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cloud]:
    """A host without guests."""
    directory = tmp_path_factory.mktemp("cloud")
    with laboratory(directory) as lab:
        made = Cloud(directory, lab)
        yield made
        made.site.close()


def address_of(port: dict[str, Any]) -> str:
    return str(port["fixed_ips"][0]["ip_address"])


def mouth(guest: Guest, port: int) -> socket.socket:
    """A socket of a guest."""
    made = within(guest.name, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
    made.bind(("0.0.0.0", port))
    made.settimeout(0.3)
    return made


def passes(sender: socket.socket, address: str, receiver: socket.socket) -> bool:
    """One datagram, unlike all others."""
    said = str(next(WORDS)).encode()
    sender.sendto(said, (address, receiver.getsockname()[1]))
    try:
        while receiver.recv(100) != said:
            pass
    except TimeoutError:
        return False
    return True


def speak(sender: socket.socket, address: str, receiver: socket.socket) -> None:
    """A datagram passes; the first may be lost while neighbours find each other."""
    until(lambda: passes(sender, address, receiver))


@pytest.mark.parametrize("taken", ["group", "rule", "member"])
def test_what_a_right_made_possible_ends_with_it(cloud: Cloud, taken: str) -> None:
    """A port moves to an empty group, a rule goes, the far port leaves the group that a rule names: nothing of what was begun
    passes any more, neither orders to the guest nor its answers; when the right is there again, it does."""
    site = cloud.site
    net, _ = site.network(
        {"group": "10.1.0.0/24", "rule": "10.2.0.0/24", "member": "10.3.0.0/24"}[taken]
    )
    friends, used = cloud.group("friends", "ingress", "egress"), cloud.group(f"used {taken}")
    empty, free = cloud.group("empty"), cloud.group("free", "ingress", "egress")
    rules = [cloud.rule(used, one, remote_group_id=friends) for one in ("ingress", "egress")]
    ports = [cloud.port(net, security_groups=[one]) for one in (used, friends)]
    suspect, outside = cloud.guests(ports, f"s{taken}")
    here, there = map(address_of, ports)
    asking, hearing = mouth(suspect, 5000), mouth(outside, 6000)
    serving, customer = mouth(suspect, 5001), mouth(outside, 6001)
    for _ in range(2):
        speak(asking, there, hearing)
        speak(hearing, here, asking)
        speak(customer, here, serving)
        speak(serving, there, customer)
        if taken == "group":
            site.update("port", ports[0]["id"], who="admin", security_groups=[empty])
        elif taken == "rule":
            for one in rules:
                site.call("DELETE", f"/security-group-rules/{one}", who="admin")
        else:
            site.update("port", ports[1]["id"], who="admin", security_groups=[free])
        cloud.sync()
        assert not passes(hearing, here, asking)
        assert not passes(serving, there, customer)
        assert not passes(asking, there, hearing)
        assert not passes(customer, here, serving)
        if taken != "group":
            return
        site.update("port", ports[0]["id"], who="admin", security_groups=[used])
        cloud.sync()


def test_a_new_guest_hears_nothing_of_who_had_its_address(cloud: Cloud) -> None:
    """The far side goes on answering; the new guest may send as its predecessor might, but has asked nothing. What the old port had
    is forgotten, also when the agent was away while it went."""
    site = cloud.site
    net, _ = site.network("10.0.0.0/24")
    used, open_ = cloud.group("sends", "egress"), cloud.group("free", "ingress", "egress")
    ports = [cloud.port(net, security_groups=[one]) for one in (used, open_)]
    old, outside = cloud.guests(ports, "old")
    address = address_of(ports[0])
    asking, answering = mouth(old, 5000), mouth(outside, 6000)
    speak(asking, address_of(ports[1]), answering)
    speak(answering, address, asking)
    old.unplug()
    cloud.host.stop(signal.SIGKILL)
    cloud.let_go(ports[0])
    fixed = [{"ip_address": address}]
    port = cloud.port(
        net, security_groups=[used], fixed_ips=fixed, mac_address=ports[0]["mac_address"]
    )
    cloud.host.start()
    (new,) = cloud.guests([port], "new")
    hearing = mouth(new, 5000)
    assert not any(passes(answering, address, hearing) for _ in range(3))
    there = address_of(
        ports[1]
    )  # what it asks may still meet its predecessor's connection as that one ends
    until(lambda: passes(hearing, there, answering) and passes(answering, address, hearing))


def test_nothing_comes_from_outside_that_the_predecessor_asked_for(cloud: Cloud) -> None:
    """The router has translated its question; the answers go to an address that another guest has now, whose groups let all in."""
    site = cloud.site
    net, subnet = site.network("10.0.0.0/24")
    site.router(subnet, outside=site.outside("172.24.5.0/24", "second"))
    free = cloud.group("free", "ingress", "egress")
    port = cloud.port(net, security_groups=[free])
    (old,) = cloud.guests([port], "asks")
    old("ip", "route", "add", "default", "via", "10.0.0.1")
    answering = within(cloud.host.machine, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
    answering.bind(("172.24.5.1", 6000))
    answering.settimeout(1)
    asking = mouth(old, 5000)
    asking.sendto(b"x", ("172.24.5.1", 6000))
    _, back = answering.recvfrom(100)
    answering.sendto(b"x", back)
    assert asking.recv(100)
    old.unplug()
    cloud.let_go(port)
    fixed, mac = [{"ip_address": address_of(port)}], port["mac_address"]
    next_port = cloud.port(net, security_groups=[free], fixed_ips=fixed, mac_address=mac)
    (new,) = cloud.guests([next_port], "next")
    hearing = mouth(new, 5000)
    for _ in range(3):
        answering.sendto(b"x", back)
        with pytest.raises(TimeoutError):
            hearing.recv(100)


def flood(guest: Guest, address: str, count: int) -> None:
    """Datagrams to so many ports."""

    def send() -> None:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as one:
            for number in range(count):
                one.sendto(b"x", (address, 1 + number))
                if not number % 100:
                    time.sleep(0.01)  # a cable of the lab holds so many

    within(guest.name, send)


def test_a_project_has_its_share_of_the_connections_and_no_more(cloud: Cloud) -> None:
    """In a small table: one project's guests, with port security and without, may fill an eighth; another's begin connections all
    the while, though an administrator has made all of their ports. Once the guests have gone their connections have too."""
    site = cloud.site
    group = cloud.group("free", "ingress", "egress")
    both = []
    for who in ("demo", "other"):
        net, _ = site.network("10.0.0.0/24", who=who)
        given = {"security_groups": [group]}
        free = {"port_security_enabled": False}
        both.append(
            [cloud.port(net, **given), cloud.port(net, **(free if who == "demo" else given))]
        )
    greedy = cloud.guests(both[0], "greedy")
    modest, neighbour = cloud.guests(both[1], "modest")
    cloud.shrink()
    before, held = cloud.tracked(), []
    for number in range(3):
        flood(greedy[number % 2], address_of(both[0][1 - number % 2]), 2 * SHARE)
        held.append(cloud.tracked() - before)
        asking, hearing = mouth(modest, 5000 + number), mouth(neighbour, 6000 + number)
        speak(asking, address_of(both[1][1]), hearing)
    cloud.host.start()
    assert SHARE // 2 < max(held) <= SHARE + 10, held
    cloud.sync()
    for guest, port in zip(greedy, both[0], strict=True):
        guest.unplug()
        site.call("DELETE", f"/ports/{port['id']}", who="admin")
    cloud.sync()
    until(lambda: cloud.tracked() <= before + 10)


def test_a_project_has_its_share_of_the_way_outside_too(cloud: Cloud) -> None:
    """All routers of a host meet on the external network, which is nobody's of them: two projects' guests fill their own shares
    there, and a third one's begins connections all the while."""
    site = cloud.site
    world = "172.24.6.1"
    public, group = site.outside("172.24.6.0/24", "third"), cloud.group("free", "ingress", "egress")
    ports = []
    for who in ("demo", "cloud", "other"):
        net, subnet = site.network("10.0.0.0/24", who=who)
        site.router(subnet, outside=public, who=who)
        ports.append(cloud.port(net, security_groups=[group]))
    *greedy, modest = cloud.guests(ports, "out")
    for guest in (*greedy, modest):
        guest("ip", "route", "add", "default", "via", "10.0.0.1")
    hearing = within(cloud.host.machine, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
    hearing.bind((world, 6000))
    hearing.settimeout(0.3)
    speak(mouth(modest, 4999), world, hearing)
    cloud.shrink(2048)
    for guest in greedy:
        flood(guest, world, 1024)
    passed = [passes(mouth(modest, 5000 + number), world, hearing) for number in range(16)]
    cloud.host.start()
    assert sum(passed) > 12


def test_visitors_of_a_floating_address_are_forgotten_while_others_are_served(cloud: Cloud) -> None:
    """Thousands of them, in one go: another project's port is wired meanwhile."""
    site = cloud.site
    public = site.outside()
    net, subnet = site.network("10.0.0.0/24")
    router = site.router(subnet, outside=public)
    port = cloud.port(net)
    floating = site.make(
        "floatingip", who="admin", floating_network_id=public["id"], port_id=port["id"]
    )
    cloud.guests([port], "popular")
    machine, address = cloud.host.machine, floating["floating_ip_address"]
    run("ip", "-n", machine, "route", "add", "local", "198.18.0.0/15", "dev", "lo")

    def visit() -> None:
        for number in range(VISITORS):
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as one:
                one.bind((f"198.18.{number >> 8}.{number & 255}", 0))
                one.sendto(b"x", (address, 53))
            if not number % 50:
                time.sleep(0.005)

    within(machine, visit)
    count = tool(
        f"{cloud.host.space}-r-{router['id'][:8]}",
        *("cat", "/proc/sys/net/netfilter/nf_conntrack_count"),
    )
    assert int(run(*count)) > VISITORS // 2
    site.update("floatingip", floating["id"], who="admin", port_id=None)
    other, _ = site.network("10.0.0.0/24", who="other")
    cloud.host.api.want(site.state(NODE))
    late = cloud.port(other)
    cloud.host.api.want(site.state(NODE))
    until(lambda: cloud.host.wired(late["id"]), 10.0)
    until(lambda: int(run(*count)) < 50, 10.0)


def test_what_somebody_else_changes_on_a_host_is_put_right_soon(cloud: Cloud) -> None:
    """A chain that is emptied, a setting without which no rule sees a packet, a DHCP server that is ended: in the next look, seconds
    later, and at the start of an agent that was away."""
    net, _ = cloud.site.network("10.0.0.0/24")
    closed = cloud.group("closed", "egress")
    ports = [cloud.port(net, security_groups=[closed]) for _ in range(2)]
    one, other = cloud.guests(ports, "guest")
    asking, hearing = mouth(one, 5000), mouth(other, 6000)
    address = address_of(ports[1])
    assert not passes(asking, address, hearing)
    daemons = len(cloud.host.dnsmasqs())
    cloud.inside("nft", "flush", "chain", "inet", "rs_groups", "ingress")
    speak(asking, address, hearing)
    subprocess.run(("kill", str(cloud.host.dnsmasqs()[0])), check=True)
    until(lambda: not passes(asking, address, hearing), 15.0)
    until(lambda: len(cloud.host.dnsmasqs()) == daemons, 15.0)
    cloud.inside("sysctl", "-qw", "net.bridge.bridge-nf-call-iptables=0")
    speak(asking, address, hearing)
    until(lambda: not passes(asking, address, hearing), 15.0)
    cloud.host.stop(signal.SIGKILL)
    cloud.inside("nft", "flush", "chain", "inet", "rs_groups", "ingress")
    speak(asking, address, hearing)
    cloud.host.start()
    until(lambda: not passes(asking, address, hearing), 15.0)
