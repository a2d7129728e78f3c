"""The in-process Networking API connected to real agents.

Agents apply the API's desired state, and their reports are passed back to it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

import msgspec

from networkd.agent.netns import command_in_namespace
from tests.support.labs.network_lab import Guest, Host, Lab, laboratory, run
from tests.support.services.network_harness import Item, NetworkHarness

UNDERLAY = "192.0.2"


class Cloud:
    """A cloud with host `node1` and optionally `node2`, joined by a link of size `mtu`."""

    def __init__(self, directory: Path, lab: Lab, count: int, mtu: int) -> None:
        (directory / "site").mkdir()
        self.lab = lab
        self.harness = NetworkHarness(directory / "site")
        self.hosts = [
            lab.host(f"node{number}", f"{UNDERLAY}.{number}") for number in range(1, count + 1)
        ]
        if count > 1:
            lab.join(*self.hosts)
        else:
            add_link = ("ip", "-n", self.hosts[0].machine, "link", "add", "under", "type", "veth")
            run(*add_link, "peer", "name", "under-far")
            run("ip", "-n", self.hosts[0].machine, "link", "set", "under-far", "up")
        for host in self.hosts:
            run("ip", "-n", host.machine, "link", "set", "under", "mtu", str(mtu), "up")
            self.harness.host(host.name)

    def settings(self, host: Host, **more: object) -> None:
        """Change a host's `[network]` settings; call this before its agent starts."""
        config = host.installation.config()
        network = msgspec.structs.replace(config.network, **more)
        host.installation.write_config(msgspec.structs.replace(config, network=network))

    def sync(self) -> dict[str, str]:
        """Apply the desired state on all hosts and return their faults.

        With two hosts it runs twice, because one host's report can affect the other.
        """
        faults: dict[str, dict[str, str]] = {}
        for host in self.hosts * min(len(self.hosts), 2):
            report = host.set_desired_state(self.harness.state(host.name), 30)
            body = msgspec.to_builtins(report)
            self.harness.call("POST", f"//host/{host.name}", body, who="cloud:service")
            faults[host.name] = report.faults
        return {
            key: reason for host_faults in faults.values() for key, reason in host_faults.items()
        }

    def port(self, network: Item, host: Host | None = None, **more: object) -> Item:
        """Create a guest port bound to a host."""
        bound = {"binding:host_id": (host or self.hosts[0]).name, "device_owner": "compute:nova"}
        return self.harness.create("port", who="admin", network_id=network["id"], **bound, **more)

    def guest(self, port: Item, name: str, host: Host | None = None) -> Guest:
        """Create a guest on a port and configure its address by DHCP."""
        new_guest = self.lab.guest(host or self.hosts[0], name, port["id"], port["mac_address"])
        new_guest.plug()
        new_guest.dhcp()
        return new_guest

    def inside(self, router: Item, *command: str) -> str:
        """Run a command in a router's network namespace."""
        namespace = f"{self.hosts[0].space}-r-{router['id'][:8]}"
        return run(*command_in_namespace(namespace, *command))


@contextlib.contextmanager
def cloud(directory: Path, count: int = 1, mtu: int = 1500) -> Iterator[Cloud]:
    """Provide a `Cloud` and remove it afterwards."""
    with laboratory(directory) as lab:
        test_cloud = Cloud(directory, lab, count, mtu)
        try:
            yield test_cloud
        finally:
            test_cloud.harness.close()
