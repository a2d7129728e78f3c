"""End-to-end packet tests with the real Networking API and real agents.

Network namespaces act as guests.
"""

from __future__ import annotations

import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from networkd.agent.netns import call_in_namespace, command_in_namespace
from tests.support.labs.network_cloud import Cloud, cloud
from tests.support.labs.network_lab import Guest, Host, run, until

pytestmark = pytest.mark.slow
OUTSIDE = "172.24.4.1"  # The machine's own address on the external network.
# Allows for a busy machine. Drift is normally detected within five seconds, and a new agent starts
# within one.
TIMEOUT_S = 40.0


class Harness:
    """A project network with one guest, behind a router with an external gateway."""

    def __init__(self, network_cloud: Cloud) -> None:
        self.cloud, self.api = network_cloud, network_cloud.harness
        self.public = network_cloud.harness.external_network()
        self.net, self.subnet = network_cloud.harness.network("10.0.0.0/24")
        self.router = network_cloud.harness.router(self.subnet, outside=self.public)
        group = network_cloud.harness.create("security_group", who="admin", name="open")["id"]
        rule = {"direction": "ingress", "ethertype": "IPv4", "security_group_id": group}
        network_cloud.harness.create("security_group_rule", who="admin", **rule)
        self.port = network_cloud.port(
            self.net, dns_name="web.example.org", security_groups=[group]
        )
        network_cloud.hosts[0].start()
        assert network_cloud.sync() == {}
        self.guest = network_cloud.guest(self.port, "guest")

    def routes(self, *pairs: tuple[str, str]) -> str:
        """Set the router's extra routes and return its kernel routing table."""
        routes = [{"destination": destination, "nexthop": hop} for destination, hop in pairs]
        assert self.api.update("router", self.router["id"], routes=routes).status == 200
        assert self.cloud.sync() == {}
        return self.kernel_routes()

    def kernel_routes(self) -> str:
        return self.cloud.inside(self.router, "ip", "route")


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Harness]:
    """Provide one harness for all tests in this module, each of which must restore it."""
    with cloud(tmp_path_factory.mktemp("cloud")) as network_cloud:
        yield Harness(network_cloud)


def resolves(guest: Guest, name: str) -> bool:
    """Return True if the guest's DNS server resolves a name."""
    server = Path(f"{guest.lab.directory}/guest.dns").read_text().split()[0]
    command = command_in_namespace(guest.name, "busybox", "nslookup", "-type=a", name, server)
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def test_dotted_dns_name_gets_an_address_and_resolves(harness: Harness) -> None:
    """A name stops resolving when its port is deleted, even if a DHCP lease remains."""
    assert harness.guest.address().startswith("10.0.0.")
    assert resolves(harness.guest, "web.example.org.openstacklocal")
    gone = harness.cloud.port(harness.net, dns_name="gone")
    assert harness.cloud.sync() == {}
    harness.cloud.guest(gone, "gone").unplug()
    until(lambda: resolves(harness.guest, "gone.openstacklocal"), TIMEOUT_S, "the name to come")
    harness.api.call("DELETE", f"/ports/{gone['id']}", who="admin")
    assert harness.cloud.sync() == {}
    host = harness.cloud.hosts[0]
    host.stop()
    host.start()  # Forces the full reconcile pass that otherwise runs once a minute.
    until(
        lambda: (
            resolves(harness.guest, "web.example.org.openstacklocal")
            and not resolves(harness.guest, "gone.openstacklocal")
        ),
        TIMEOUT_S,
        "the name to go",
    )


def test_external_port_range_forwards_to_one_internal_port(harness: Harness) -> None:
    """The router also keeps working for other traffic."""
    harness.guest.serve(80)
    forwarding = harness.api.create(
        "floatingip", who="admin", floating_network_id=harness.public["id"]
    )
    fields = {"protocol": "tcp", "internal_port_id": harness.port["id"], "internal_port": 80}
    fields |= {"external_port_range": "8000:8010"}
    path = f"/floatingips/{forwarding['id']}/port_forwardings"
    assert harness.api.call("POST", path, {"port_forwarding": fields}, who="admin").status == 201
    assert harness.cloud.sync() == {}
    machine = harness.cloud.hosts[0].machine

    def connects(port: int) -> bool:
        address = (forwarding["floating_ip_address"], port)
        try:
            call_in_namespace(machine, lambda: socket.create_connection(address, 2)).close()
        except OSError:
            return False
        return True

    assert [connects(port) for port in (8000, 8007, 8010, 8011)] == [True, True, True, False]
    assert harness.guest.pings(OUTSIDE)


def test_extra_routes_match_the_api(harness: Harness) -> None:
    """Several next hops for a destination, one, and none each take effect immediately."""
    two_hops = ("192.0.2.0/24", "10.0.0.8"), ("192.0.2.0/24", "10.0.0.9")
    both = harness.routes(*two_hops)
    assert "nexthop via 10.0.0.8" in both
    assert "nexthop via 10.0.0.9" in both
    assert "192.0.2.0/24 via 10.0.0.9 dev" in harness.routes(two_hops[1])
    assert "192.0.2.0" not in harness.routes()


def test_extra_route_to_a_connected_subnet_is_reversible(harness: Harness) -> None:
    """The route diverts traffic to its next hop, and removing it restores the old state."""
    before = harness.kernel_routes()
    during = harness.routes(("10.0.0.0/24", "10.0.0.9"))
    assert "10.0.0.0/25 via 10.0.0.9" in during
    assert not harness.guest.pings(OUTSIDE)
    assert harness.routes() == before
    assert harness.guest.pings(OUTSIDE)


@pytest.mark.parametrize(
    "commands",
    [
        (
            "route del default",
            "route replace 10.0.0.0/24 via 10.0.0.9",
            "route add blackhole 10.0.0.0/25",
        ),
        ("addr flush to 10.0.0.1",),
    ],
)
def test_manual_changes_are_reverted_promptly(harness: Harness, commands: tuple[str, ...]) -> None:
    """Drift is repaired without any other change, before the next full reconcile pass."""
    before = harness.kernel_routes()
    for command in commands:
        harness.cloud.inside(harness.router, "ip", *command.split())
    assert harness.kernel_routes() != before
    until(lambda: harness.kernel_routes() == before, TIMEOUT_S, "the router's routes")
    assert harness.guest.pings(OUTSIDE)


def test_dnsmasq_files_written_before_an_agent_crash_are_reloaded(
    harness: Harness,
) -> None:
    """The next agent reloads files that are newer than dnsmasq's last reload."""
    host = harness.cloud.hosts[0]
    host.stop(signal.SIGKILL)
    directory = Path("/run/ringstack", host.space, harness.net["id"])
    names = directory / "names"
    text = names.read_text()
    names.write_text("")
    run("pkill", "-HUP", "--pidfile", str(directory / "pid"))
    until(
        lambda: not resolves(harness.guest, "web.example.org.openstacklocal"),
        TIMEOUT_S,
        "the name to go",
    )
    names.write_text(text)
    (directory / "read").write_text("older")
    host.start()
    until(lambda: resolves(harness.guest, "web.example.org.openstacklocal"), TIMEOUT_S, "the name")


def test_low_mtu_underlay_loses_no_packets(tmp_path: Path) -> None:
    """Guests get an MTU that fits a tunnel over, for example, WireGuard."""
    with cloud(tmp_path, 2, mtu=1420) as network_cloud:
        for host in network_cloud.hosts:
            host.start()
        net, _ = network_cloud.harness.network("10.0.0.0/24")
        group = network_cloud.harness.create("security_group", who="admin", name="open")["id"]
        rule = {"direction": "ingress", "ethertype": "IPv4", "security_group_id": group}
        network_cloud.harness.create("security_group_rule", who="admin", **rule)
        ports = [
            network_cloud.port(net, host, security_groups=[group]) for host in network_cloud.hosts
        ]
        assert network_cloud.sync() == {}
        assert network_cloud.harness.show("network", net["id"])["mtu"] == 1370
        guests = [
            network_cloud.guest(port, f"guest{number}", network_cloud.hosts[number])
            for number, port in enumerate(ports)
        ]
        assert "mtu 1370" in guests[0]("ip", "link", "show", "eth0")
        address = guests[1].address().partition("/")[0]
        until(lambda: guests[0].pings(address, "-M", "do", "-s", "1342"), TIMEOUT_S, "a large ping")
        # Simulate a guest that ignores the MTU option or got its lease when the MTU was larger.
        for guest in guests:
            guest("ip", "link", "set", "eth0", "mtu", "1500")
        listener = call_in_namespace(guests[1].name, lambda: socket.create_server(("0.0.0.0", 80)))
        sender = call_in_namespace(
            guests[0].name, lambda: socket.create_connection((address, 80), 5)
        )
        with listener, sender, listener.accept()[0] as connection:
            connection.settimeout(5)
            sender.sendall(b"x" * 30_000)
            sender.shutdown(socket.SHUT_WR)
            assert sum(map(len, iter(lambda: connection.recv(65_536), b""))) == 30_000


# As on a Docker host, forwarded traffic that is not Docker's is dropped.
DOCKER = """
table ip filter {
  chain FORWARD {
    type filter hook forward priority 0; policy drop;
  }
}
"""
REMOTE_IP, UPLINK_IP = "198.51.100.1", "198.51.100.2"


def create_external_namespace(host: Host, name: str) -> str:
    """Create an external namespace that the machine reaches but that has no route back."""
    run("ip", "netns", "add", name)
    host.lab.namespaces.append(name)
    pair = ("ip", "-n", host.machine, "link", "add", "eth0", "type", "veth")
    run(*pair, "peer", "name", "eth0", "netns", name)
    for namespace, address in ((host.machine, UPLINK_IP), (name, REMOTE_IP)):
        run("ip", "-n", namespace, "addr", "add", f"{address}/24", "dev", "eth0")
        run("ip", "-n", namespace, "link", "set", "eth0", "up")
        run("ip", "-n", namespace, "link", "set", "lo", "up")
    return name


def test_host_nat_gives_guests_egress_only_when_enabled(tmp_path: Path) -> None:
    """With NAT, egress and external DNS work despite Docker's rules.

    Without it, guests reach only the machine.
    """
    with cloud(tmp_path) as network_cloud:
        host = network_cloud.hosts[0]
        external = create_external_namespace(host, f"{network_cloud.lab.prefix}-world")
        subprocess.run(
            command_in_namespace(host.machine, "nft", "-f", "-"), input=DOCKER.encode(), check=True
        )
        resolver = ("dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv")
        resolver += ("--no-hosts", "--pid-file=", "--local=/example/")
        resolver += ("--address=/world.example/198.51.100.7",)
        network_cloud.lab.processes.append(
            subprocess.Popen(command_in_namespace(external, *resolver))
        )
        harness = Harness(network_cloud)
        assert harness.guest.pings(OUTSIDE)
        assert not harness.guest.pings(REMOTE_IP)
        host.stop()
        network_cloud.settings(host, nat=True, name_servers=[REMOTE_IP])
        host.start()
        until(lambda: harness.guest.pings(REMOTE_IP), TIMEOUT_S, "the way out")
        until(lambda: resolves(harness.guest, "world.example"), TIMEOUT_S, "a name of the world")
        run("ip", "-n", host.machine, "link", "set", "eth0", "down")
        run("ip", "-n", host.machine, "link", "set", "eth0", "name", "docker0", "up")
        assert run(*command_in_namespace(host.machine, "ping", "-c", "1", "-W", "2", REMOTE_IP))
        # Docker's containers stay as isolated as Docker made them.
        assert not harness.guest.pings(REMOTE_IP)
        host.stop()
        host.clean()
        ruleset = run(*command_in_namespace(host.machine, "nft", "list", "ruleset"))
        assert "172.24.4" not in ruleset
