"""Router failover with real network agents, as seen by a client on the public network."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from core.runtime.netns import host_namespace, list_namespaces
from networkd.plan import names, router_claims
from networkd.plan.plan import CLAIM_ETHERTYPE
from sim.chaos.network import ip
from tests.support.labs import network_lab
from tests.support.labs.ha_lab import Api, HaLab, Machine, until
from tests.support.servers.postgres import PostgresServer

pytestmark = [pytest.mark.slow, pytest.mark.long]
NETWORK = "/network/v2.0"
CLIENT = "203.0.113.1"


class Harness:
    """Three machines that bridge a public network, and a guest with a floating IP on the third."""

    def __init__(self, lab: HaLab, guests: network_lab.Lab) -> None:
        self.lab = lab
        self._connect_public_network()
        self.api: Api = lab.nodes[2].api()
        self.space = host_namespace(lab.nodes[2].installation)
        until(lambda: len(self.l3_agents()) == 3, "the network agents")
        provider = {"provider:network_type": "flat", "provider:physical_network": "outside"}
        public = self.create("network", name="outside", **provider, **{"router:external": True})
        private = self.create("network", name="inside")
        self.create("subnet", network_id=public["id"], cidr="203.0.113.0/24", ip_version=4)
        subnet = self.create("subnet", network_id=private["id"], cidr="10.9.0.0/24", ip_version=4)
        self.router = self.create("router", external_gateway_info={"network_id": public["id"]})[
            "id"
        ]
        path = f"{NETWORK}/routers/{self.router}/add_router_interface"
        self.api.call("PUT", path, {"subnet_id": subnet["id"]})
        query = f"device_id={self.router}&device_owner=network:router_gateway"
        (gateway,) = self.api.call("GET", f"{NETWORK}/ports?{query}")["ports"]
        self._gateway_mac = gateway["mac_address"]
        binding = {"binding:host_id": "n2", "device_owner": "compute:nova"}
        port = self.create("port", network_id=private["id"], port_security_enabled=False, **binding)
        self.floating_ip = self.create(
            "floatingip", floating_network_id=public["id"], port_id=port["id"]
        )["floating_ip_address"]
        until(lambda: self.wired(port["id"]), "the guest's port")
        self.guest = guests.guest(self, "guest", port["id"], port["mac_address"])
        self.guest.plug()
        assert self.guest.dhcp()
        until(self.is_reachable, "the floating IP")

    def _connect_public_network(self) -> None:
        hub = self.lab.network.hub
        ip(f"-n {hub} link add public up type bridge")
        ip(f"-n {hub} addr add {CLIENT}/24 dev public")
        for machine in self.lab.nodes:
            space, cable = self.lab.network.namespace(machine.number), f"public{machine.number}"
            ip(f"-n {space} link add br-ex up type bridge")
            ip(f"-n {space} link add eth1 up master br-ex type veth peer name {cable} netns {hub}")
            ip(f"-n {hub} link set {cable} master public up")
            data = machine.installation.data
            machine.spawn("network", sys.executable, "-m", "networkd.agent.main", "--data", data)

    def create(self, kind: str, **fields: object) -> dict[str, str]:
        return dict(self.api.call("POST", f"{NETWORK}/{kind}s", {kind: fields})[kind])

    def wired(self, port_id: str) -> bool:
        return bool(
            self.api.call("GET", f"{NETWORK}/ports/{port_id}")["port"]["status"] == "ACTIVE"
        )

    def l3_agents(self) -> list[dict[str, str]]:
        return list(self.api.call("GET", f"{NETWORK}/agents?agent_type=L3 agent")["agents"])

    def has_router(self, machine: Machine) -> bool:
        """Return True if the router's namespace exists on a machine."""
        space = host_namespace(machine.installation)
        return names.router_namespace(space, self.router) in list_namespaces(space)

    def is_reachable(self, count: int = 1) -> bool:
        """Return True if the client resolves the floating IP again, and no ping is lost."""
        ip("neigh flush dev public")
        command = ("ping", "-q", "-W", "1", "-i", "0.5", "-c", str(count), self.floating_ip)
        output = subprocess.run(command, capture_output=True, text=True, check=False).stdout
        return f" {count} received, 0% packet loss" in output

    def send_claim(self) -> None:
        """Broadcast a claim for the router, as another host would."""
        head = f"{'ff' * 6}{self._gateway_mac.replace(':', '')}{CLAIM_ETHERTYPE:04x}"
        with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as sender:
            sender.bind(("public", 0))
            sender.send(bytes.fromhex(head).ljust(router_claims.FRAME_BYTES, b"\0"))

    def frames_from(self, machine: Machine) -> int:
        """Return the number of frames that a machine's guest networks have sent to its bridge."""
        link = names.machine_veth(host_namespace(machine.installation), "outside")
        output = ip(f"-n {self.lab.network.namespace(machine.number)} -s -j link show {link}")
        return int(json.loads(output)[0]["stats64"]["rx"]["packets"])


@pytest.fixture
def harness(tmp_path: Path, postgres: PostgresServer) -> Iterator[Harness]:
    settings = {"network.bridges": {"outside": "br-ex"}}
    with (
        network_lab.laboratory(tmp_path) as guests,
        HaLab(tmp_path, database=postgres.new_database(), settings=settings) as lab,
    ):
        yield Harness(lab, guests)


def test_a_floating_ip_survives_the_faults_of_its_routers_node(
    harness: Harness, postgres: PostgresServer
) -> None:
    first, second, third = harness.lab.nodes
    assert harness.has_router(first)
    unbridged = {"provider:network_type": "flat", "provider:physical_network": "second"}
    harness.create("network", **unbridged, **{"router:external": True})
    report = first.cloud.command("doctor", check=False)
    assert "node n1 has no bridge to the physical network 'second'" in report
    assert "'outside'" not in report

    # An outage that is longer than the heartbeat timeout neither stops nor moves the router.
    with postgres.stopped():
        assert harness.is_reachable(count=40)
        # An outdated claim of another host mutes the router only until its own next claim.
        harness.send_claim()
        until(lambda: not harness.is_reachable(), "the effect of the claim")
    until(harness.is_reachable, "the next claim of the router's host")
    assert harness.is_reachable(count=40)
    assert [harness.has_router(machine) for machine in harness.lab.nodes] == [True, False, False]

    # The kernel of this node still runs the router, and still reaches the public network.
    first.cut_off()
    first.freeze()
    start_s = time.monotonic()
    until(harness.is_reachable, "the failover from a frozen node")
    print(f"cut off and frozen: {time.monotonic() - start_s:.1f} s")
    assert harness.has_router(first)
    until(lambda: harness.is_reachable(count=6), "a stable connection")
    frame_count = harness.frames_from(first)
    assert all(harness.is_reachable() for _ in range(20))
    assert harness.frames_from(first) == frame_count

    first.reconnect()
    first.thaw()
    assert harness.is_reachable(count=10)
    until(lambda: not harness.has_router(first), "the removal of the stale router")

    assert harness.has_router(second)
    second.power_off()
    start_s = time.monotonic()
    until(lambda: harness.guest.pings(CLIENT), "the guest's outbound traffic")
    until(harness.is_reachable, "the failover from a dead node")
    print(f"powered off: {time.monotonic() - start_s:.1f} s")
    assert harness.has_router(first)
    assert not harness.has_router(third)
    assert harness.guest.dhcp()
