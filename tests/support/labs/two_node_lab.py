"""A two-machine cluster on one host, with a network namespace and libvirtd each."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from core.installation import Installation
from core.runtime.netns import host_namespace
from networkd.agent.netns import call_in_namespace
from ringstack.cli.api_client import OpenStack
from ringstack.image_builder import image as guest_image
from ringstack.machine import compute_prerequisites
from sim.chaos.network import Network
from tests.support import load_clock, tool_install
from tests.support.running_cloud import RunningCloud, kill

SSH = ("-q", "-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null")
PORT = 7100


class TwoNodeLab:
    """The node `alpha`, which serves the APIs, and `beta`, which joined it.

    Each is a network namespace with its own libvirtd.
    """

    def __init__(self, root: Path, *, alone: bool = False) -> None:
        """Start alpha. With `alone`, it has default settings and beta does not join."""
        with tool_install.install_lock():
            compute_prerequisites.install()
            guest_image.install_tools()
            # Build it here, since the namespaces have no package access.
            guest_image.ensure_image()
        self.root = root
        self.network = Network()
        self.network.start()
        self.alpha = self._machine("alpha")
        self._joined: list[RunningCloud] = []
        self.alpha.up(*(() if alone else self._listens(0)), "--name", "alpha", guests=True)
        self._cloud = OpenStack(Installation(self.alpha.data))
        if not alone:
            self.beta = self.join("beta")

    def open_to_other_nodes(self) -> None:
        """Restart alpha on its network address, as docs/operations/nodes.md describes."""
        self.alpha.down()
        self.alpha.up(*self._listens(0), guests=True)
        self._cloud = OpenStack(Installation(self.alpha.data))

    def join(self, name: str) -> RunningCloud:
        """Add a node with one device, in a new network namespace."""
        ticket = json.loads(self.alpha.command("node", "token", "--json"))
        node = self._machine(name)
        self._joined.append(node)
        node.command(
            *("node", "join", ticket["address"], "--token", ticket["token"], "--name", name),
            *self._listens(len(self._joined)),
            *("--devices", "1", "--object-port", "0", "--api-port", "0"),
        )
        return node

    def _machine(self, name: str) -> RunningCloud:
        return RunningCloud(self.root / name, self.network.command(self.network.add_node()))

    def _listens(self, number: int) -> tuple[str, ...]:
        address = self.network.address(number)
        return "--listen", address, "--cluster-listen", f"{address}:{PORT}"

    def api(self, method: str, path: str, body: Any = None) -> dict[str, Any]:
        """Send an API request as the administrator, from alpha."""

        async def call() -> dict[str, Any]:
            if not self._cloud.project_id:
                await self._cloud.log_in()
            return await self._cloud.call(method, path, body)

        return call_in_namespace(self.network.namespace(0), lambda: asyncio.run(call()))

    def id_of(self, path: str, name: str) -> str:
        """Return the ID of the resource with the given name in a collection."""
        resources = self.api("GET", f"{path}?name={name}")[path.rpartition("/")[2]]
        return next(str(resource["id"]) for resource in resources if resource["name"] == name)

    def status_and_host(self, server: str) -> tuple[str, str]:
        """Return a server's status and host."""
        body = self.api("GET", f"/compute/v2.1/servers/{server}")["server"]
        return body["status"], body["OS-EXT-SRV-ATTR:host"]

    def ssh(self, address: str, command: str) -> str:
        """Run a command in a guest and return its output, which is empty if SSH fails."""
        key = (
            "-i",
            str(self.root / "key"),
            "-o",
            "ConnectTimeout=3",
            "-o",
            "ServerAliveInterval=20",
        )
        done = self.alpha.run("ssh", *SSH, *key, f"root@{address}", command, check=False)
        return done.stdout.strip()

    def guests_on_beta(self) -> list[str]:
        """Return the log file names of the guests that beta's libvirtd still has."""
        return [path.name for path in (self.beta.data / "compute" / "m").glob("*.log")]

    def taps_of_beta(self) -> list[str]:
        """Return the names of the guest tap devices on beta."""
        name = host_namespace(Installation(self.beta.data))
        output = self.beta.run("ip", "-n", name, "-j", "link", check=False).stdout
        return [row["ifname"] for row in json.loads(output) if row["ifname"].startswith("tap")]

    def lose_beta(self) -> None:
        """Disconnect beta from the network and kill all its processes, including guests."""
        self.network.unplug(1)
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            try:
                command = path.read_bytes()
            except OSError:
                continue
            if str(self.beta.data).encode() in command:
                kill(int(path.parent.name))

    def end(self) -> None:
        """Stop all nodes and remove their network."""
        for node in self._joined:
            node.command("down", check=False)
        self.alpha.end()
        self.network.stop()


def until(condition: Callable[[], Any], what: str, timeout_s: float = 60.0) -> Any:
    """Poll a function until it returns a true value, and return that value."""
    deadline = load_clock.now_s() + timeout_s
    while not (value := condition()):
        assert load_clock.now_s() < deadline, f"{what} takes too long"
        time.sleep(0.2)
    return value
