"""The real Networking API in this process and real agents: what the API says is made, what the agents say is told to the API."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import msgspec

from networkd.agent.netns import tool
from tests.support.network_harness import Item, NetworkHarness
from tests.support.network_lab import Guest, Host, Lab, laboratory, run

UNDERLAY = "192.0.2"


class Cloud:
    """Its hosts are `node1` and perhaps `node2`, with a way between them that is as wide as `mtu` says."""

    def __init__(self, directory: Path, lab: Lab, count: int, mtu: int) -> None:
        (directory / "site").mkdir()
        self.lab = lab
        self.site = NetworkHarness(directory / "site")
        self.hosts = [
            lab.host(f"node{number}", f"{UNDERLAY}.{number}") for number in range(1, count + 1)
        ]
        if count > 1:
            lab.join(*self.hosts)
        else:
            under = ("ip", "-n", self.hosts[0].machine, "link", "add", "under", "type", "veth")
            run(*under, "peer", "name", "under-far")
            run("ip", "-n", self.hosts[0].machine, "link", "set", "under-far", "up")
        for host in self.hosts:
            run("ip", "-n", host.machine, "link", "set", "under", "mtu", str(mtu), "up")
            self.site.host(host.name)

    def settings(self, host: Host, **more: object) -> None:
        """Add to a host's `network.json`, before its agent starts."""
        path = host.installation.data / "network.json"
        path.write_text(json.dumps({**json.loads(path.read_text()), **more}))

    def sync(self) -> dict[str, str]:
        """Have all hosts do what the API says; their faults. Twice, as what one tells may matter to another."""
        faults: dict[str, dict[str, str]] = {}
        for host in self.hosts * min(len(self.hosts), 2):
            report = host.want(self.site.state(host.name), 30)
            told = msgspec.to_builtins(report)
            self.site.call("POST", f"//host/{host.name}", told, who="cloud:service")
            faults[host.name] = report.faults
        return {key: why for one in faults.values() for key, why in one.items()}

    def port(self, network: Item, host: Host | None = None, **more: object) -> Item:
        """A port of a guest."""
        bound = {"binding:host_id": (host or self.hosts[0]).name, "device_owner": "compute:nova"}
        return self.site.make("port", who="admin", network_id=network["id"], **bound, **more)

    def guest(self, port: Item, name: str, host: Host | None = None) -> Guest:
        """Its guest, with the address that DHCP gives it."""
        made = self.lab.guest(host or self.hosts[0], name, port["id"], port["mac_address"])
        made.plug()
        made.dhcp()
        return made

    def inside(self, router: Item, *command: str) -> str:
        """A command in a router's namespace."""
        space = f"{self.hosts[0].space}-r-{router['id'][:8]}"
        return run(*tool(space, *command))


@contextlib.contextmanager
def cloud(directory: Path, count: int = 1, mtu: int = 1500) -> Iterator[Cloud]:
    """All of it, removed at the end."""
    with laboratory(directory) as lab:
        made = Cloud(directory, lab, count, mtu)
        try:
            yield made
        finally:
            made.site.close()
