"""Automatic evacuation and `node drain` with real guests, on three nodes that share SQLite."""

from __future__ import annotations

import json
import signal
import subprocess
import time
from pathlib import Path

import pytest

from core.runtime.netns import host_namespace
from sim.chaos.network import ip, kill
from tests.support import load_clock
from tests.support.labs.ha_lab import HaLab, Machine, until
from tests.support.labs.two_node_lab import SSH

pytestmark = [pytest.mark.slow, pytest.mark.long]
COMPUTE, NETWORK = "/compute/v2.1", "/network/v2.0"
SERVERS = f"{COMPUTE}/servers"
RECOVERY_S = 180
OPT_IN = {"HA_Enabled": "True"}


class Cloud:
    """The lab's servers. The first node runs the APIs and the router, but no guests."""

    def __init__(self, lab: HaLab) -> None:
        self.first, self.api = lab.nodes[0], lab.nodes[0].api()
        self.key = lab.root / "key"
        key_pair = self.api.call("POST", f"{COMPUTE}/os-keypairs", {"keypair": {"name": "me"}})
        self.key.touch(0o600)
        self.key.write_text(key_pair["keypair"]["private_key"])
        self.private = self.api.id_of(f"{NETWORK}/networks", "private")
        path = f"{COMPUTE}/os-services?binary=nova-compute"
        until(lambda: len(self.api.call("GET", path)["services"]) == 3, "the agents' start")
        [service] = self.api.call("GET", f"{path}&host={self.first.name}")["services"]
        self.api.call("PUT", f"{COMPUTE}/os-services/{service['id']}", {"status": "disabled"})

    def boot(self, name: str, machine: Machine, metadata: dict[str, str]) -> str:
        request = {
            "name": name,
            "imageRef": self.api.id_of("/image/v2/images", "guest"),
            "flavorRef": self.api.id_of(f"{COMPUTE}/flavors", "tiny"),
            "networks": [{"uuid": self.private}],
            "key_name": "me",
            "host": machine.name,
            "metadata": metadata,
        }
        server = str(self.api.call("POST", SERVERS, {"server": request})["server"]["id"])
        self.wait_for(server, "ACTIVE", machine)
        return server

    def wait_for(self, server: str, status: str, machine: Machine) -> None:
        def has_arrived() -> bool:
            body = self.api.call("GET", f"{SERVERS}/{server}")["server"]
            time.sleep(0.5)
            return (body["status"], body["OS-EXT-SRV-ATTR:host"]) == (status, machine.name)

        until(has_arrived, f"the status {status} on {machine}", RECOVERY_S)

    def port(self, server: str) -> dict[str, str]:
        return dict(self.api.call("GET", f"{NETWORK}/ports?device_id={server}")["ports"][0])

    def add_floating_ip(self, server: str) -> str:
        public = self.api.id_of(f"{NETWORK}/networks", "public")
        body = {"floatingip": {"floating_network_id": public, "port_id": self.port(server)["id"]}}
        floating_ip = self.api.call("POST", f"{NETWORK}/floatingips", body)["floatingip"]
        return str(floating_ip["floating_ip_address"])

    def ssh(self, address: str, command: str) -> str:
        """Run a command in a guest, retrying until it prints something."""
        line = ("ssh", *SSH, "-i", str(self.key), "-o", "ConnectTimeout=5", f"root@{address}")

        def run() -> str:
            return self.first.cloud.run(*line, command, check=False).stdout.strip()

        return str(until(run, f"SSH to {address}", RECOVERY_S))


def guest_pids(machine: Machine, server: str) -> list[int]:
    return machine.pids_of(f"-uuid {server}")


def received_frames(machine: Machine, port_id: str) -> int:
    """Return the number of frames that a guest has sent to its tap."""
    space = host_namespace(machine.installation)
    [link] = json.loads(ip(f"-n {space} -j -s link show tap{port_id[:11]}"))
    return int(link["stats64"]["rx"]["packets"])


def learned_peers(machine: Machine, mac: str) -> set[str]:
    """Return the tunnel addresses to which a machine sends the frames for a MAC."""
    command = ["bridge", "-n", host_namespace(machine.installation), "-j", "fdb", "show"]
    entries = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
    return {entry["dst"] for entry in entries if entry["mac"] == mac and "dst" in entry}


def test_server_returns_within_three_minutes_of_a_power_failure(tmp_path: Path) -> None:
    """The settings are the defaults. After the reboot, the host never starts the stale guest."""
    with HaLab(tmp_path, hosts="real") as lab:
        cloud, (_, target, source) = Cloud(lab), lab.nodes
        protected, other = cloud.boot("protected", source, OPT_IN), cloud.boot("other", source, {})
        address = cloud.add_floating_ip(protected)
        assert cloud.ssh(address, "echo flushed > /root/word; sync; cat /root/word") == "flushed"

        began_s, loaded_began_s = time.monotonic(), load_clock.now_s()
        source.power_off()
        cloud.wait_for(protected, "ACTIVE", target)
        active_s = time.monotonic() - began_s
        assert cloud.ssh(address, "cat /root/word") == "flushed"
        print(f"ACTIVE after {active_s:.0f} s, SSH after {time.monotonic() - began_s:.0f} s")
        assert load_clock.now_s() - loaded_began_s < RECOVERY_S
        assert active_s > 55
        cloud.wait_for(other, "ACTIVE", source)
        assert protected in cloud.first.command("logs", "--audit", "--action", "evacuate")

        source.power_on()

        def has_restarted_only_the_other() -> bool:
            assert not guest_pids(source, protected)
            stale_log = source.installation.data / "compute" / "m" / f"{protected}.log"
            return bool(guest_pids(source, other)) and not stale_log.exists()

        until(has_restarted_only_the_other, "the host's cleanup")
        assert cloud.ssh(address, "echo more >> /root/word; sync && tail -1 /root/word") == "more"


def test_stale_guest_of_a_frozen_host_is_isolated_and_stopped(tmp_path: Path) -> None:
    """The guest resumes before the agents, and the agents resume without the API."""
    with HaLab(tmp_path, hosts="real", settings={"compute.evacuate_after_s": 20}) as lab:
        cloud, (first, target, source) = Cloud(lab), lab.nodes
        server = cloud.boot("protected", source, OPT_IN)
        address, port = cloud.add_floating_ip(server), cloud.port(server)
        # A second port keeps the source host among the network's tunnel peers.
        binding = {"binding:host_id": source.name, "device_owner": "compute:nova"}
        cloud.api.call(
            "POST", f"{NETWORK}/ports", {"port": {"network_id": cloud.private} | binding}
        )
        pinger = f"ping {first.address} </dev/null >/dev/null 2>&1 &"
        cloud.ssh(address, f"echo flushed > /root/word; sync; {pinger} echo started")
        assert learned_peers(first, port["mac_address"]) == {source.address}

        source.freeze()
        cloud.wait_for(server, "ACTIVE", target)
        assert cloud.ssh(address, "cat /root/word") == "flushed"

        frames_before = received_frames(source, port["id"])
        for pid in guest_pids(source, server):
            kill(pid, signal.SIGCONT)

        def stale_guest_has_sent_frames() -> bool:
            assert learned_peers(first, port["mac_address"]) == {target.address}
            return received_frames(source, port["id"]) > frames_before + 5

        until(stale_guest_has_sent_frames, "the stale guest's traffic")

        lab.network.split([source.number], [first.number])
        for pid in source.pids_of("computed.agent.main"):  # Discard any buffered desired state.
            kill(pid, signal.SIGKILL)
        source.thaw()
        until(lambda: not guest_pids(source, server), "the stop of the fenced guest", 90)
        assert "its volume was fenced" in (source.installation.logs / "compute.log").read_text()

        lab.network.heal()
        guest_files = source.installation.data / "compute" / "m"
        until(lambda: not list(guest_files.glob(f"{server}*")), "the host's cleanup")
        assert cloud.ssh(address, "echo more >> /root/word; sync && tail -1 /root/word") == "more"


def test_drain_moves_servers_and_routers_without_a_restart(tmp_path: Path) -> None:
    """The commands run on a node without an API process."""
    with HaLab(tmp_path, hosts="real") as lab:
        cloud, (first, target, source) = Cloud(lab), lab.nodes
        server = cloud.boot("running", source, {})
        address = cloud.add_floating_ip(server)
        boot_id = cloud.ssh(address, "cat /proc/sys/kernel/random/boot_id")

        print(source.command("node", "drain", source.name))
        cloud.wait_for(server, "ACTIVE", target)
        assert cloud.ssh(address, "cat /proc/sys/kernel/random/boot_id") == boot_id
        assert source.json("node", "drain", source.name)["resources"] == []

        refusal = source.cloud.run(
            "ringstack",
            "node",
            "drain",
            target.name,
            "--data",
            source.installation.data,
            check=False,
        )
        assert refusal.returncode == 1
        assert f"server running ({server})" in refusal.stdout.partition("remain on")[2]

        source.command("node", "undrain", source.name)
        [router] = target.json("node", "drain", first.name)["resources"]
        assert (router["kind"], router["target"]) == ("router", source.name)
