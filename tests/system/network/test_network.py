"""Nodes in network namespaces: real partitions and complete cleanup."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from core.errors import Refused
from networkd.agent.netns import command_in_namespace
from sim.chaos import network as live_network
from sim.chaos.network import NAMESPACES, PREFIX, Network
from tests.support import load_clock

pytestmark = pytest.mark.slow

LISTEN = """
import socket
server = socket.create_server(("", 9))
print("ready", flush=True)
while True:
    server.accept()[0].close()
"""


@pytest.fixture
def network():
    """Provide a network of three nodes, each with a listener."""
    test_network = Network()
    try:
        test_network.start()
    except Refused as error:
        pytest.skip(error.message)
    listeners = []
    try:
        for _ in range(3):
            number = test_network.add_node()
            process = subprocess.Popen(
                test_network.command(number, sys.executable, "-c", LISTEN), stdout=subprocess.PIPE
            )
            listeners.append(process)
            assert process.stdout is not None
            assert process.stdout.readline() == b"ready\n"
        yield test_network
    finally:
        test_network.stop()
        for process in listeners:
            process.wait(10)
            process.stdout.close()


def reaches(network: Network, source: int, target: int) -> bool:
    address = network.address(target)
    probe = f"import socket; socket.create_connection(('{address}', 9), 0.5)"
    command = network.command(source, sys.executable, "-c", probe)
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def udp_arrives(network: Network, source: int, target: int) -> bool:
    """Return True if a single UDP packet gets from one node to another."""
    address = network.address(target)
    listen = (
        "import socket; s = socket.socket(type=socket.SOCK_DGRAM); s.bind(('', 7));"
        "s.settimeout(1); print('ready', flush=True); s.recv(9)"
    )
    send = f"import socket; socket.socket(type=2).sendto(b'x', ('{address}', 7))"
    with subprocess.Popen(
        network.command(target, sys.executable, "-c", listen),
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
    ) as receiver:
        assert receiver.stdout is not None
        receiver.stdout.readline()
        subprocess.run(network.command(source, sys.executable, "-c", send), check=False)
        return receiver.wait(30) == 0


def test_partition_blocks_both_directions_and_heals(network: Network) -> None:
    """Nodes on the same side can still reach each other."""
    assert reaches(network, 0, 1)
    network.split([0], [1, 2])
    assert not reaches(network, 0, 1)
    assert not reaches(network, 2, 0)
    assert reaches(network, 1, 2)
    network.heal()
    assert reaches(network, 0, 1)
    assert reaches(network, 2, 0)


def test_partition_can_block_one_direction(network: Network) -> None:
    network.block([(0, 1)])
    assert not udp_arrives(network, 0, 1)
    assert udp_arrives(network, 1, 0)
    network.heal()
    assert udp_arrives(network, 0, 1)


def test_unplugged_node_is_unreachable_until_plugged_in(network: Network) -> None:
    network.unplug(2)
    assert not reaches(network, 0, 2)
    network.plug(2)
    assert reaches(network, 0, 2)


def test_nothing_is_left_behind(network: Network) -> None:
    """Namespaces and their processes are removed, including those left by a crashed run."""
    pids = [pid for number in range(3) for pid in network.pids(number)]
    assert len(pids) == 3
    network.stop()
    assert not list(NAMESPACES.glob(f"{network.hub.rpartition('-')[0]}*"))
    assert not any(is_running(pid) for pid in pids)
    dead = subprocess.Popen([sys.executable, "-c", ""])
    dead.wait()
    name = f"{PREFIX}-{dead.pid}-n0"
    live_network.ip(f"netns add {name}")
    sleeper = subprocess.Popen(command_in_namespace(name, "sleep", "60"))
    deadline = load_clock.now_s() + 60
    while not live_network.ip(f"netns pids {name}") and load_clock.now_s() < deadline:
        pass
    live_network.remove_leftovers()
    assert sleeper.wait(30) != 0
    assert not (NAMESPACES / name).exists()


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False
