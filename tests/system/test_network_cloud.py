"""Packets meet what the Networking API says: the real API, real agents, and namespaces in place of guests."""

from __future__ import annotations

import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from networkd.agent.netns import tool, within
from tests.support.network_cloud import Cloud, cloud
from tests.support.network_lab import Guest, Host, run, until

pytestmark = pytest.mark.slow
OUTSIDE = "172.24.4.1"  # the machine, where the external network ends
PATIENCE_S = 40.0  # of a busy machine; what others change is noticed after five seconds, a new agent is there after one


class Site:
    """A project's network behind a router with a way out, and one guest."""

    def __init__(self, made: Cloud) -> None:
        self.cloud, self.api = made, made.site
        self.public = made.site.outside()
        self.net, self.subnet = made.site.network("10.0.0.0/24")
        self.router = made.site.router(self.subnet, outside=self.public)
        group = made.site.make("security_group", who="admin", name="open")["id"]
        rule = {"direction": "ingress", "ethertype": "IPv4", "security_group_id": group}
        made.site.make("security_group_rule", who="admin", **rule)
        self.port = made.port(self.net, dns_name="web.example.org", security_groups=[group])
        made.hosts[0].start()
        assert made.sync() == {}
        self.guest = made.guest(self.port, "guest")

    def routes(self, *wanted: tuple[str, str]) -> str:
        """Give the router extra routes; those that its kernel has."""
        routes = [{"destination": one, "nexthop": hop} for one, hop in wanted]
        assert self.api.update("router", self.router["id"], routes=routes).status == 200
        assert self.cloud.sync() == {}
        return self.held()

    def held(self) -> str:
        return self.cloud.inside(self.router, "ip", "route")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """One for all tests here; each leaves it as it was."""
    with cloud(tmp_path_factory.mktemp("cloud")) as made:
        yield Site(made)


def asked(guest: Guest, name: str) -> bool:
    """The guest's name server knows a name."""
    server = Path(f"{guest.lab.directory}/guest.dns").read_text().split()[0]
    command = tool(guest.name, "busybox", "nslookup", "-type=a", name, server)
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def test_a_name_with_dots_has_an_address_and_is_found(site: Site) -> None:
    """Until its port is gone: also the lease that DHCP remembers is no reason to answer."""
    assert site.guest.address().startswith("10.0.0.")
    assert asked(site.guest, "web.example.org.openstacklocal")
    gone = site.cloud.port(site.net, dns_name="gone")
    assert site.cloud.sync() == {}
    site.cloud.guest(gone, "gone").unplug()
    until(lambda: asked(site.guest, "gone.openstacklocal"), PATIENCE_S, "the name to come")
    site.api.call("DELETE", f"/ports/{gone['id']}", who="admin")
    assert site.cloud.sync() == {}
    host = site.cloud.hosts[0]
    host.stop()
    host.start()  # looks at everything, as it does once a minute
    until(
        lambda: (
            asked(site.guest, "web.example.org.openstacklocal")
            and not asked(site.guest, "gone.openstacklocal")
        ),
        PATIENCE_S,
        "the name to go",
    )


def test_many_outer_ports_lead_to_one_inner_port(site: Site) -> None:
    """And the router goes on for everybody else."""
    site.guest.serve(80)
    forwarding = site.api.make("floatingip", who="admin", floating_network_id=site.public["id"])
    given = {"protocol": "tcp", "internal_port_id": site.port["id"], "internal_port": 80}
    given |= {"external_port_range": "8000:8010"}
    path = f"/floatingips/{forwarding['id']}/port_forwardings"
    assert site.api.call("POST", path, {"port_forwarding": given}, who="admin").status == 201
    assert site.cloud.sync() == {}
    machine = site.cloud.hosts[0].machine

    def connects(port: int) -> bool:
        address = (forwarding["floating_ip_address"], port)
        try:
            within(machine, lambda: socket.create_connection(address, 2)).close()
        except OSError:
            return False
        return True

    assert [connects(port) for port in (8000, 8007, 8010, 8011)] == [True, True, True, False]
    assert site.guest.pings(OUTSIDE)


def test_extra_routes_are_what_the_api_shows(site: Site) -> None:
    """Several next hops for one destination, one of them, none; each at once."""
    there = ("192.0.2.0/24", "10.0.0.8"), ("192.0.2.0/24", "10.0.0.9")
    both = site.routes(*there)
    assert "nexthop via 10.0.0.8" in both
    assert "nexthop via 10.0.0.9" in both
    assert "192.0.2.0/24 via 10.0.0.9 dev" in site.routes(there[1])
    assert "192.0.2.0" not in site.routes()


def test_a_route_to_a_subnet_of_the_router_cuts_nobody_off_for_good(site: Site) -> None:
    """It leads there, by a guest that passes packets on or does not, and once it is removed all is as before."""
    before = site.held()
    during = site.routes(("10.0.0.0/24", "10.0.0.9"))
    assert "10.0.0.0/25 via 10.0.0.9" in during
    assert not site.guest.pings(OUTSIDE)
    assert site.routes() == before
    assert site.guest.pings(OUTSIDE)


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
def test_what_somebody_changes_by_hand_is_put_right_soon(
    site: Site, commands: tuple[str, ...]
) -> None:
    """Also when nothing else changes, and not only at the next look at everything."""
    before = site.held()
    for command in commands:
        site.cloud.inside(site.router, "ip", *command.split())
    assert site.held() != before
    until(lambda: site.held() == before, PATIENCE_S, "the router's routes")
    assert site.guest.pings(OUTSIDE)


def test_an_agent_that_dies_between_files_and_their_reader_leaves_nothing_unread(
    site: Site,
) -> None:
    """Files that are newer than what a dnsmasq was told of are read when the next agent starts."""
    host = site.cloud.hosts[0]
    host.stop(signal.SIGKILL)
    directory = Path("/run/ringstack", host.space, site.net["id"])
    names = directory / "names"
    text = names.read_text()
    names.write_text("")
    run("pkill", "-HUP", "--pidfile", str(directory / "pid"))
    until(
        lambda: not asked(site.guest, "web.example.org.openstacklocal"),
        PATIENCE_S,
        "the name to go",
    )
    names.write_text(text)
    (directory / "read").write_text("older")
    host.start()
    until(lambda: asked(site.guest, "web.example.org.openstacklocal"), PATIENCE_S, "the name")


def test_hosts_with_a_narrow_way_between_them_lose_nothing(tmp_path: Path) -> None:
    """Guests are told what fits into a tunnel over WireGuard, say, and large packets arrive."""
    with cloud(tmp_path, 2, mtu=1420) as made:
        for host in made.hosts:
            host.start()
        net, _ = made.site.network("10.0.0.0/24")
        group = made.site.make("security_group", who="admin", name="open")["id"]
        rule = {"direction": "ingress", "ethertype": "IPv4", "security_group_id": group}
        made.site.make("security_group_rule", who="admin", **rule)
        ports = [made.port(net, host, security_groups=[group]) for host in made.hosts]
        assert made.sync() == {}
        assert made.site.show("network", net["id"])["mtu"] == 1370
        guests = [
            made.guest(port, f"guest{number}", made.hosts[number])
            for number, port in enumerate(ports)
        ]
        assert "mtu 1370" in guests[0]("ip", "link", "show", "eth0")
        address = guests[1].address().partition("/")[0]
        until(
            lambda: guests[0].pings(address, "-M", "do", "-s", "1342"), PATIENCE_S, "a large ping"
        )
        for guest in guests:  # one that does not listen, or has its address since the way was wider
            guest("ip", "link", "set", "eth0", "mtu", "1500")
        listener = within(guests[1].name, lambda: socket.create_server(("0.0.0.0", 80)))
        sender = within(guests[0].name, lambda: socket.create_connection((address, 80), 5))
        with listener, sender, listener.accept()[0] as connection:
            connection.settimeout(5)
            sender.sendall(b"x" * 30_000)
            sender.shutdown(socket.SHUT_WR)
            assert sum(map(len, iter(lambda: connection.recv(65_536), b""))) == 30_000


# a machine with Docker: what is forwarded and not Docker's is dropped
DOCKER = """
table ip filter {
  chain FORWARD {
    type filter hook forward priority 0; policy drop;
  }
}
"""
WORLD, THERE = "198.51.100.1", "198.51.100.2"


def world(host: Host, name: str) -> str:
    """A namespace that this machine reaches, and that knows of none of its networks."""
    run("ip", "netns", "add", name)
    host.lab.namespaces.append(name)
    pair = ("ip", "-n", host.machine, "link", "add", "eth0", "type", "veth")
    run(*pair, "peer", "name", "eth0", "netns", name)
    for space, address in ((host.machine, THERE), (name, WORLD)):
        run("ip", "-n", space, "addr", "add", f"{address}/24", "dev", "eth0")
        run("ip", "-n", space, "link", "set", "eth0", "up")
        run("ip", "-n", space, "link", "set", "lo", "up")
    return name


def test_the_machine_lets_guests_out_where_its_operator_wants_it(tmp_path: Path) -> None:
    """Beside Docker's rules, and names of the world are found; without it they get no further than the machine."""
    with cloud(tmp_path) as made:
        host = made.hosts[0]
        far = world(host, f"{made.lab.prefix}-world")
        subprocess.run(tool(host.machine, "nft", "-f", "-"), input=DOCKER.encode(), check=True)
        resolver = ("dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv")
        resolver += ("--no-hosts", "--pid-file=", "--local=/example/")
        resolver += ("--address=/world.example/198.51.100.7",)
        made.lab.processes.append(subprocess.Popen(tool(far, *resolver)))
        site = Site(made)
        assert site.guest.pings(OUTSIDE)
        assert not site.guest.pings(WORLD)
        host.stop()
        made.settings(host, nat=True, name_servers=[WORLD])
        host.start()
        until(lambda: site.guest.pings(WORLD), PATIENCE_S, "the way out")
        until(lambda: asked(site.guest, "world.example"), PATIENCE_S, "a name of the world")
        run("ip", "-n", host.machine, "link", "set", "eth0", "down")
        run("ip", "-n", host.machine, "link", "set", "eth0", "name", "docker0", "up")
        assert run(*tool(host.machine, "ping", "-c", "1", "-W", "2", WORLD))
        assert not site.guest.pings(WORLD)  # containers are as closed as Docker has them
        host.stop()
        host.clean()
        left = run(*tool(host.machine, "nft", "list", "ruleset"))
        assert "172.24.4" not in left
