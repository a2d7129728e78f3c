"""Connection tracking grants no stale access, and no project can exhaust it.

The tests use the real Networking API and agent, with network namespaces as guests.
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

from networkd.agent.netns import call_in_namespace, command_in_namespace
from networkd.plan.conntrack_limits import NAME
from networkd.plan.host_config import HostConfig
from networkd.plan.state import plan
from networkd.plan.step import Rules, transaction
from networkd.port_api import PortAPI
from tests.support.labs.network_lab import Guest, laboratory, run, until
from tests.support.services.network_harness import NetworkHarness

pytestmark = pytest.mark.slow

NODE = "node1"
EXTERNAL_CLIENTS = 2000
SMALL_TABLE = 16_384  # Size of the table in connections.
SHARE = 2048  # One project's share of the table.
PAYLOAD_NUMBERS = itertools.count()


class Cloud:
    """One host whose agent applies the API's desired state and reports back."""

    def __init__(self, directory: Path, lab: Any) -> None:
        (directory / "site").mkdir()
        self.lab, self.harness = lab, NetworkHarness(directory / "site")
        self.host = lab.host(NODE, "192.0.2.1")
        run("ip", "-n", self.host.machine, "link", "add", "under", "type", "veth")
        run("ip", "-n", self.host.machine, "addr", "add", "192.0.2.1/24", "dev", "under")
        run("ip", "-n", self.host.machine, "link", "set", "under", "up")
        self.harness.host(NODE)
        self.host.start()
        self._groups: dict[str, str] = {}

    def sync(self) -> None:
        """Apply the desired state on the host and send its report to the API."""
        report = self.host.set_desired_state(self.harness.state(NODE), 30.0)
        self.harness.call(
            "POST", f"//host/{NODE}", msgspec.to_builtins(report), who="cloud:service"
        )
        assert report.faults == {}

    def port(self, network: dict[str, Any], **more: object) -> dict[str, Any]:
        """Create a guest port that is bound to this host."""
        attributes = {"binding:host_id": NODE, "device_owner": "compute:nova", **more}
        return self.harness.create("port", who="admin", network_id=network["id"], **attributes)

    def release_port(self, port: dict[str, Any]) -> None:
        """Delete a port as Compute does after its guest is gone, freeing the address."""

        async def remove() -> None:
            async with self.harness.service.database.write() as db:
                await PortAPI(self.harness.service).delete_port(db, port["id"], port["device_id"])

        self.harness.run(remove())

    def guests(self, ports: list[dict[str, Any]], name: str) -> list[Guest]:
        """Create a guest for each port and configure its address."""
        self.sync()
        created = []
        for number, port in enumerate(ports):
            guest = self.lab.guest(self.host, f"{name}{number}", port["id"], port["mac_address"])
            guest.plug()
            address = port["fixed_ips"][0]["ip_address"]
            guest("ip", "addr", "add", f"{address}/24", "dev", "eth0")
            created.append(guest)
        return created

    def group(self, name: str, *directions: str) -> str:
        """Return the named security group, creating it to allow UDP in `directions`."""
        if name not in self._groups:
            group_id = self.harness.create("security_group", who="admin", name=name)["id"]
            self._groups[name] = group_id
            default_rules = self.harness.list(
                "security_group_rule", f"security_group_id={group_id}", who="admin"
            )
            for default_rule in default_rules:
                self.harness.call(
                    "DELETE", f"/security-group-rules/{default_rule['id']}", who="admin"
                )
            for direction in directions:
                self.rule(group_id, direction)
        return self._groups[name]

    def rule(self, group: str, direction: str, **more: object) -> str:
        """Add a rule to a security group and return its ID."""
        attributes = {"ethertype": "IPv4", "protocol": "udp", **more}
        created = self.harness.create(
            "security_group_rule",
            who="admin",
            security_group_id=group,
            direction=direction,
            **attributes,
        )
        return str(created["id"])

    def inside(self, *command: str) -> str:
        """Run a command in the host's namespace."""
        return run(*command_in_namespace(self.host.space, *command))

    def shrink(self, tracked_max: int = SMALL_TABLE) -> None:
        """Stop the agent and install the per-project shares of a small table.

        The rate limit on new connections is removed, because it would slow the tests.
        """
        self.host.stop()
        host_plan = plan(
            self.harness.state(NODE), HostConfig(self.host.space, conntrack_max=tracked_max)
        )
        (table,) = (
            candidate
            for candidate in host_plan.spaces[self.host.space].tables
            if candidate.name == NAME
        )
        without_rate_limit = re.sub("limit rate over .* drop\n", "", table.text)
        text = transaction(Rules("", (msgspec.structs.replace(table, text=without_rate_limit),)))
        subprocess.run(
            command_in_namespace(self.host.space, "nft", "-f", "-"), input=text.encode(), check=True
        )

    def tracked(self) -> int:
        """Return the number of tracked connections on the host."""
        return int(self.inside("cat", "/proc/sys/net/netfilter/nf_conntrack_count"))


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cloud]:
    """Yield a host without guests."""
    directory = tmp_path_factory.mktemp("cloud")
    with laboratory(directory) as lab:
        host_cloud = Cloud(directory, lab)
        yield host_cloud
        host_cloud.harness.close()


def address_of(port: dict[str, Any]) -> str:
    return str(port["fixed_ips"][0]["ip_address"])


def open_udp_socket(guest: Guest, port: int) -> socket.socket:
    """Open a bound UDP socket in a guest."""
    udp_socket = call_in_namespace(
        guest.name, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    )
    udp_socket.bind(("0.0.0.0", port))
    udp_socket.settimeout(0.3)
    return udp_socket


def datagram_arrives(sender: socket.socket, address: str, receiver: socket.socket) -> bool:
    """Send a unique datagram and return True if it arrives."""
    payload = str(next(PAYLOAD_NUMBERS)).encode()
    sender.sendto(payload, (address, receiver.getsockname()[1]))
    try:
        while receiver.recv(100) != payload:
            pass
    except TimeoutError:
        return False
    return True


def send_until_received(sender: socket.socket, address: str, receiver: socket.socket) -> None:
    """Retry until a datagram arrives. The first may be lost during address resolution."""
    until(lambda: datagram_arrives(sender, address, receiver))


@pytest.mark.parametrize("taken", ["group", "rule", "member"])
def test_revoking_access_ends_existing_connections(cloud: Cloud, taken: str) -> None:
    """A port moves to an empty group, a rule is deleted, or the peer leaves its group.

    Established flows then stop in both directions, and work again once access is restored.
    """
    harness = cloud.harness
    net, _ = harness.network(
        {"group": "10.1.0.0/24", "rule": "10.2.0.0/24", "member": "10.3.0.0/24"}[taken]
    )
    remote_group, used = cloud.group("friends", "ingress", "egress"), cloud.group(f"used {taken}")
    empty, free = cloud.group("empty"), cloud.group("free", "ingress", "egress")
    rules = [
        cloud.rule(used, direction, remote_group_id=remote_group)
        for direction in ("ingress", "egress")
    ]
    ports = [cloud.port(net, security_groups=[group_id]) for group_id in (used, remote_group)]
    guest, peer = cloud.guests(ports, f"s{taken}")
    guest_address, peer_address = map(address_of, ports)
    client, receiver = open_udp_socket(guest, 5000), open_udp_socket(peer, 6000)
    server, peer_client = open_udp_socket(guest, 5001), open_udp_socket(peer, 6001)
    for _ in range(2):
        send_until_received(client, peer_address, receiver)
        send_until_received(receiver, guest_address, client)
        send_until_received(peer_client, guest_address, server)
        send_until_received(server, peer_address, peer_client)
        if taken == "group":
            harness.update("port", ports[0]["id"], who="admin", security_groups=[empty])
        elif taken == "rule":
            for rule_id in rules:
                harness.call("DELETE", f"/security-group-rules/{rule_id}", who="admin")
        else:
            harness.update("port", ports[1]["id"], who="admin", security_groups=[free])
        cloud.sync()
        assert not datagram_arrives(receiver, guest_address, client)
        assert not datagram_arrives(server, peer_address, peer_client)
        assert not datagram_arrives(client, peer_address, receiver)
        assert not datagram_arrives(peer_client, guest_address, server)
        if taken != "group":
            return
        harness.update("port", ports[0]["id"], who="admin", security_groups=[used])
        cloud.sync()


def test_new_guest_does_not_inherit_connections_of_its_address(cloud: Cloud) -> None:
    """The peer keeps replying to the previous guest's flow.

    The old port's connections are flushed, even if the agent was down when the port was deleted.
    """
    harness = cloud.harness
    net, _ = harness.network("10.0.0.0/24")
    used, open_ = cloud.group("sends", "egress"), cloud.group("free", "ingress", "egress")
    ports = [cloud.port(net, security_groups=[group_id]) for group_id in (used, open_)]
    old, peer = cloud.guests(ports, "old")
    address = address_of(ports[0])
    client, responder = open_udp_socket(old, 5000), open_udp_socket(peer, 6000)
    send_until_received(client, address_of(ports[1]), responder)
    send_until_received(responder, address, client)
    old.unplug()
    cloud.host.stop(signal.SIGKILL)
    cloud.release_port(ports[0])
    fixed = [{"ip_address": address}]
    port = cloud.port(
        net, security_groups=[used], fixed_ips=fixed, mac_address=ports[0]["mac_address"]
    )
    cloud.host.start()
    (new,) = cloud.guests([port], "new")
    receiver = open_udp_socket(new, 5000)
    assert not any(datagram_arrives(responder, address, receiver) for _ in range(3))
    # The new guest's packets may still hit the old connection entry while it is being removed.
    peer_address = address_of(ports[1])
    until(
        lambda: (
            datagram_arrives(receiver, peer_address, responder)
            and datagram_arrives(responder, address, receiver)
        )
    )


def test_nat_replies_for_previous_guest_do_not_reach_new_guest(cloud: Cloud) -> None:
    """The new guest has the same address, and its security groups allow all traffic."""
    harness = cloud.harness
    net, subnet = harness.network("10.0.0.0/24")
    harness.router(subnet, outside=harness.external_network("172.24.5.0/24", "second"))
    free = cloud.group("free", "ingress", "egress")
    port = cloud.port(net, security_groups=[free])
    (old,) = cloud.guests([port], "asks")
    old("ip", "route", "add", "default", "via", "10.0.0.1")
    responder = call_in_namespace(
        cloud.host.machine, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    )
    responder.bind(("172.24.5.1", 6000))
    responder.settimeout(1)
    client = open_udp_socket(old, 5000)
    client.sendto(b"x", ("172.24.5.1", 6000))
    _, nat_address = responder.recvfrom(100)
    responder.sendto(b"x", nat_address)
    assert client.recv(100)
    old.unplug()
    cloud.release_port(port)
    fixed, mac = [{"ip_address": address_of(port)}], port["mac_address"]
    next_port = cloud.port(net, security_groups=[free], fixed_ips=fixed, mac_address=mac)
    (new,) = cloud.guests([next_port], "next")
    receiver = open_udp_socket(new, 5000)
    for _ in range(3):
        responder.sendto(b"x", nat_address)
        with pytest.raises(TimeoutError):
            receiver.recv(100)


def flood(guest: Guest, address: str, count: int) -> None:
    """Send datagrams to `count` different ports."""

    def send() -> None:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
            for number in range(count):
                sender.sendto(b"x", (address, 1 + number))
                if not number % 100:
                    time.sleep(0.01)  # Pause, because the lab's links have a limited queue.

    call_in_namespace(guest.name, send)


def test_project_is_limited_to_its_share_of_connections(cloud: Cloud) -> None:
    """One project can fill an eighth of the table, with or without port security.

    Another project can still connect, although an administrator created all ports. Deleting the
    guests removes their connections.
    """
    harness = cloud.harness
    group = cloud.group("free", "ingress", "egress")
    ports_by_project = []
    for project in ("demo", "other"):
        net, _ = harness.network("10.0.0.0/24", who=project)
        attributes = {"security_groups": [group]}
        free = {"port_security_enabled": False}
        ports_by_project.append(
            [
                cloud.port(net, **attributes),
                cloud.port(net, **(free if project == "demo" else attributes)),
            ]
        )
    greedy = cloud.guests(ports_by_project[0], "greedy")
    modest, neighbour = cloud.guests(ports_by_project[1], "modest")
    cloud.shrink()
    before, counts = cloud.tracked(), []
    for number in range(3):
        flood(greedy[number % 2], address_of(ports_by_project[0][1 - number % 2]), 2 * SHARE)
        counts.append(cloud.tracked() - before)
        client, receiver = (
            open_udp_socket(modest, 5000 + number),
            open_udp_socket(neighbour, 6000 + number),
        )
        send_until_received(client, address_of(ports_by_project[1][1]), receiver)
    cloud.host.start()
    assert SHARE // 2 < max(counts) <= SHARE + 10, counts
    cloud.sync()
    for guest, port in zip(greedy, ports_by_project[0], strict=True):
        guest.unplug()
        harness.call("DELETE", f"/ports/{port['id']}", who="admin")
    cloud.sync()
    until(lambda: cloud.tracked() <= before + 10)


def test_project_is_limited_to_its_share_on_external_network(cloud: Cloud) -> None:
    """All routers of a host share the external network, which no tenant owns.

    Two projects fill their shares there, and a third can still connect.
    """
    harness = cloud.harness
    gateway = "172.24.6.1"
    public, group = (
        harness.external_network("172.24.6.0/24", "third"),
        cloud.group("free", "ingress", "egress"),
    )
    ports = []
    for project in ("demo", "cloud", "other"):
        net, subnet = harness.network("10.0.0.0/24", who=project)
        harness.router(subnet, outside=public, who=project)
        ports.append(cloud.port(net, security_groups=[group]))
    *greedy, modest = cloud.guests(ports, "out")
    for guest in (*greedy, modest):
        guest("ip", "route", "add", "default", "via", "10.0.0.1")
    receiver = call_in_namespace(
        cloud.host.machine, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    )
    receiver.bind((gateway, 6000))
    receiver.settimeout(0.3)
    send_until_received(open_udp_socket(modest, 4999), gateway, receiver)
    cloud.shrink(2048)
    for guest in greedy:
        flood(guest, gateway, 1024)
    passed = [
        datagram_arrives(open_udp_socket(modest, 5000 + number), gateway, receiver)
        for number in range(16)
    ]
    cloud.host.start()
    assert sum(passed) > 12


def test_flushing_floating_ip_connections_does_not_block_agent(cloud: Cloud) -> None:
    """Thousands of entries are flushed while another project's port is being wired."""
    harness = cloud.harness
    public = harness.external_network()
    net, subnet = harness.network("10.0.0.0/24")
    router = harness.router(subnet, outside=public)
    port = cloud.port(net)
    floating = harness.create(
        "floatingip", who="admin", floating_network_id=public["id"], port_id=port["id"]
    )
    cloud.guests([port], "popular")
    machine, address = cloud.host.machine, floating["floating_ip_address"]
    run("ip", "-n", machine, "route", "add", "local", "198.18.0.0/15", "dev", "lo")

    def visit() -> None:
        for number in range(EXTERNAL_CLIENTS):
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
                sender.bind((f"198.18.{number >> 8}.{number & 255}", 0))
                sender.sendto(b"x", (address, 53))
            if not number % 50:
                time.sleep(0.005)

    call_in_namespace(machine, visit)
    count = command_in_namespace(
        f"{cloud.host.space}-r-{router['id'][:8]}",
        *("cat", "/proc/sys/net/netfilter/nf_conntrack_count"),
    )
    assert int(run(*count)) > EXTERNAL_CLIENTS // 2
    harness.update("floatingip", floating["id"], who="admin", port_id=None)
    other, _ = harness.network("10.0.0.0/24", who="other")
    cloud.host.api.set_desired_state(harness.state(NODE))
    late = cloud.port(other)
    cloud.host.api.set_desired_state(harness.state(NODE))
    until(lambda: cloud.host.wired(late["id"]), 10.0)
    until(lambda: int(run(*count)) < 50, 10.0)


def test_external_changes_on_host_are_repaired(cloud: Cloud) -> None:
    """The changes are a flushed chain, a disabled sysctl and a killed DHCP server.

    The next reconcile pass or agent start repairs them.
    """
    net, _ = cloud.harness.network("10.0.0.0/24")
    closed = cloud.group("closed", "egress")
    ports = [cloud.port(net, security_groups=[closed]) for _ in range(2)]
    first, other = cloud.guests(ports, "guest")
    client, receiver = open_udp_socket(first, 5000), open_udp_socket(other, 6000)
    address = address_of(ports[1])
    assert not datagram_arrives(client, address, receiver)
    daemons = len(cloud.host.dnsmasqs())
    cloud.inside("nft", "flush", "chain", "inet", "rs_groups", "ingress")
    send_until_received(client, address, receiver)
    subprocess.run(("kill", str(cloud.host.dnsmasqs()[0])), check=True)
    until(lambda: not datagram_arrives(client, address, receiver), 15.0)
    until(lambda: len(cloud.host.dnsmasqs()) == daemons, 15.0)
    cloud.inside("sysctl", "-qw", "net.bridge.bridge-nf-call-iptables=0")
    send_until_received(client, address, receiver)
    until(lambda: not datagram_arrives(client, address, receiver), 15.0)
    cloud.host.stop(signal.SIGKILL)
    cloud.inside("nft", "flush", "chain", "inet", "rs_groups", "ingress")
    send_until_received(client, address, receiver)
    cloud.host.start()
    until(lambda: not datagram_arrives(client, address, receiver), 15.0)
