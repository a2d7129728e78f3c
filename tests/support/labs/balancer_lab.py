"""Load balancers in a real two-node cloud, with fast members in network namespaces."""

from __future__ import annotations

import http.client
import re
import shutil
import socket
import ssl
import statistics
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from core.installation import Installation
from core.runtime.netns import host_namespace
from networkd.agent.netns import call_in_namespace, command_in_namespace
from networkd.plan import names
from ringstack.services.load_balancer.agent.haproxy import PID, root_of
from tests.support import tool_install
from tests.support.labs import network_lab
from tests.support.labs.network_lab import run
from tests.support.labs.two_node_lab import TwoNodeLab, until
from tests.support.running_cloud import RunningCloud

LBAAS, NETWORK = "/load-balancer/v2/lbaas", "/network/v2.0"
# Each member answers with its port, the client's address and some request headers.
MEMBER_CONFIG = """
global
  nbthread 1
defaults
  mode http
  timeout client 60s
frontend members
  bind :8001-8003
  bind :8004 accept-proxy
  http-request return status 500 if { path /health } { dst_port 8003 }
  http-request return status 200 hdr Set-Cookie "session=%[uuid]" if { path /login }
  http-request return status 200 content-type text/plain lf-string "BODY"
""".replace("BODY", "%[dst_port] %[src] %[hdr(x-forwarded-for)] %[hdr(x-forwarded-proto)]")
BY_HAND = """
defaults
  mode http
  timeout connect 5s
  timeout client 50s
  timeout server 50s
listen by_hand
  bind :81
"""


class Answer(http.client.HTTPResponse):
    """A response whose body has been read into `text`."""

    text: str


class BalancerLab(TwoNodeLab):
    """A cloud whose clients run on the machine of the node `alpha`."""

    def __init__(self, root: Path, *, alone: bool = False) -> None:
        tool_install.debian(lambda: set() if shutil.which("wrk") else {"wrk"})
        super().__init__(root, alone=alone)
        self.machine = self.network.namespace(0)
        self.public = self.id_of(f"{NETWORK}/networks", "public")
        self.router = self.create("routers", external_gateway_info={"network_id": self.public})
        self.change_times_s: list[float] = []
        self._processes: list[subprocess.Popen[Any]] = []
        self._namespaces: list[str] = []

    def create(self, collection: str, **attributes: Any) -> dict[str, Any]:
        """Create a resource of the Networking API."""
        key = collection[:-1].replace("-", "_")
        return dict(self.api("POST", f"{NETWORK}/{collection}", {key: attributes})[key])

    def subnet(self, prefix: str, *, routed: bool = True, **owner: str) -> dict[str, Any]:
        """Create a network with the subnet `prefix`.0/24, whose addresses above 199 stay free.

        Unless it is `routed`, the subnet gets its own router. `owner` may hold a `project_id`.
        """
        pools = [{"start": f"{prefix}.2", "end": f"{prefix}.199"}]
        network_id = self.create("networks", **owner)["id"]
        subnet = self.create(
            "subnets",
            network_id=network_id,
            cidr=f"{prefix}.0/24",
            ip_version=4,
            allocation_pools=pools,
            **owner,
        )
        gateway = {"network_id": self.public}
        router = (
            self.router
            if routed
            else self.create("routers", external_gateway_info=gateway, **owner)
        )
        path = f"{NETWORK}/routers/{router['id']}/add_router_interface"
        self.api("PUT", path, {"subnet_id": subnet["id"]})
        return subnet

    def members(self, subnet: Mapping[str, Any]) -> str:
        """Start web servers on ports 8001 to 8004 of an address in a subnet, and return it."""
        prefix, host = subnet["cidr"].removesuffix(".0/24"), space_of(self.alpha)
        space, link = f"{self.machine}-m{len(self._namespaces)}", f"member{len(self._namespaces)}"
        bridge = names.bridge(subnet["network_id"])
        until(lambda: bridge in run("ip", "-n", host, "-br", "link"), "the bridge")
        run("ip", "netns", "add", space)
        self._namespaces.append(space)
        pair = ("mtu", "1450", "type", "veth", "peer", "name", "eth0", "mtu", "1450")
        run("ip", "-n", host, "link", "add", link, *pair, "netns", space)
        run("ip", "-n", host, "link", "set", link, "master", bridge, "up")
        run("ip", "-n", space, "link", "set", "eth0", "up")
        run("ip", "-n", space, "address", "add", f"{prefix}.200/24", "dev", "eth0")
        run("ip", "-n", space, "route", "add", "default", "via", f"{prefix}.1")
        self.haproxy(space, MEMBER_CONFIG)
        return f"{prefix}.200"

    def haproxy(self, space: str, config: str) -> None:
        """Run HAProxy in a namespace until the lab ends."""
        path = self.root / f"haproxy{len(self._processes)}.cfg"
        path.write_text(config)
        command = command_in_namespace(space, "haproxy", "-db", "-f", str(path))
        # The kernel divides CPU time between sessions, and a load balancer's HAProxy has its own.
        self._processes.append(subprocess.Popen(command, start_new_session=True))
        listening = command_in_namespace(space, "ss", "-ltnp")
        until(lambda: f"pid={self._processes[-1].pid}," in run(*listening), "HAProxy's start")

    def get(self, path: str) -> Any:
        """Return a resource or a list of the Load Balancer API."""
        return next(iter(self.api("GET", f"{LBAAS}/{path}").values()))

    def settle(self, balancer_id: str) -> dict[str, Any]:
        """Wait for the end of a load balancer's change, and return the load balancer."""

        def settled() -> Any:
            balancer = self.get(f"loadbalancers/{balancer_id}")
            return "PENDING" not in balancer["provisioning_status"] and balancer

        return dict(network_lab.until(settled, 60, "the change"))

    def change(self, balancer_id: str, method: str, path: str, body: Any = None) -> dict[str, Any]:
        """Send a request, wait until the load balancer is active, and return the response."""
        started_s = time.monotonic()
        reply = self.api(method, f"{LBAAS}/{path}", body)
        resource: dict[str, Any] = next(iter(reply.values()), {})
        balancer = self.settle(balancer_id or resource["id"])
        assert balancer["provisioning_status"] == "ACTIVE", balancer["fault"]
        self.change_times_s.append(time.monotonic() - started_s)
        return resource

    def balancer(self, subnet: Mapping[str, Any], **attributes: Any) -> tuple[dict[str, Any], str]:
        """Create an active load balancer, and return it with its floating IP."""
        body = {"loadbalancer": {"vip_subnet_id": subnet["id"], **attributes}}
        balancer = self.change("", "POST", "loadbalancers", body)
        port_id = balancer["vip_port_id"]
        floating = self.create(
            "floatingips",
            floating_network_id=self.public,
            port_id=port_id,
            project_id=balancer["project_id"],
        )
        return balancer, floating["floating_ip_address"]

    def connect(self, address: str, port: int, space: str = "") -> socket.socket:
        """Open a connection from alpha's machine, or from another namespace."""
        return call_in_namespace(
            space or self.machine, lambda: socket.create_connection((address, port), timeout=5)
        )

    def answers(self, address: str, port: int = 80, space: str = "") -> bool:
        """Return True if a request succeeds."""
        try:
            return fetch(self.connect(address, port, space)).status == 200
        except OSError:
            return False

    def wrk(self, url: str, seconds: int, connections: int) -> subprocess.Popen[str]:
        """Start `wrk` on alpha's machine. SIGINT ends it early, with a report."""
        options = ("-t1", f"-c{connections}", f"-d{seconds}s", "--timeout", "60s", url)
        command = command_in_namespace(self.machine, "wrk", *options)
        self._processes.append(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        return self._processes[-1]

    def relative_throughput(
        self, balancer_id: str, address: str, members: Sequence[str], connections: int
    ) -> float:
        """Return the request rate of port 80, divided by that of a hand-configured HAProxy.

        That HAProxy runs in the load balancer's namespace on alpha, so both use the same network
        path. Short runs alternate, so that other load on the machine affects both equally.
        """
        servers = "".join(f"  server s{at} {member}\n" for at, member in enumerate(members))
        self.haproxy(names.balancer_namespace(space_of(self.alpha), balancer_id), BY_HAND + servers)
        by_hand = self._processes[-1]
        until(lambda: self.answers(address) and self.answers(address, 81), "the floating IP")
        counts: dict[int, list[int]] = {80: [], 81: []}
        for port in (80, 81, 81, 80) * 12:
            requests, failures = wrk_result(self.wrk(f"http://{address}:{port}/", 1, connections))
            assert failures == 0
            counts[port].append(requests)
        by_hand.kill()
        pairs = zip(*counts.values(), strict=True)
        ratio: float = statistics.median(ours / max(theirs, 1) for ours, theirs in pairs)
        print(f"ratio {ratio:.2f} at {statistics.median(counts[80]):.0f} requests/s: {counts}")
        return ratio

    def end(self) -> None:
        for process in self._processes:
            process.kill()
            process.wait()
            if process.stdout:
                process.stdout.close()
        for name in self._namespaces:
            run("ip", "netns", "del", name)
        super().end()


def space_of(node: RunningCloud) -> str:
    """Return the name of a node's host namespace."""
    return host_namespace(Installation(node.data))


def haproxy_pid(node: RunningCloud, balancer_id: str) -> int:
    """Return the PID of a load balancer's HAProxy on a node, or 0."""
    path = root_of(space_of(node)) / balancer_id / PID
    pid = int(path.read_text() or 0) if path.exists() else 0
    return pid if Path(f"/proc/{pid}/exe").exists() else 0


def fetch(connection: socket.socket | ssl.SSLSocket, path: str = "/", **headers: str) -> Answer:
    """Send one GET request on a connection, and close the connection."""
    lines = [f"{name}: {value}" for name, value in ({"Host": "test"} | headers).items()]
    with connection:
        connection.sendall("\r\n".join([f"GET {path} HTTP/1.1", *lines, "", ""]).encode())
        answer = Answer(connection)
        answer.begin()
        answer.text = answer.read().decode()
    return answer


def wrk_result(process: subprocess.Popen[str]) -> tuple[int, int]:
    """Wait for `wrk`, and return its numbers of requests and of failures."""
    output = process.communicate()[0]
    failures = re.findall(r"(?:connect|read|write|timeout|3xx responses:) (\d+)", output)
    return int(re.findall(r"(\d+) requests in", output)[0]), sum(map(int, failures))
