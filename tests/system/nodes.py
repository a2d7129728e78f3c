"""Nodes that join a running cloud, and conditions to wait for."""

from __future__ import annotations

import json
import socket
import subprocess
import time
from pathlib import Path

from ringstack.noded.cluster_state.settings.state import read_state
from tests.support import load_clock
from tests.support.labs.ha_lab import Machine
from tests.support.running_cloud import BIN, RunningCloud

PORTS = 8  # Consecutive ports for noded and its storage processes.
# Tracked because a node daemon starts listening shortly after `up` returns.
allocated_ports: set[int] = set()


def free_ports() -> int:
    """Return the first port of a free range that was not handed out before."""
    for first in range(20_000, 60_000, PORTS):
        if first in allocated_ports:
            continue
        try:
            for port in range(first, first + PORTS):
                socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        allocated_ports.add(first)
        return first
    raise AssertionError("no ports are free")


def nodes(cloud: RunningCloud) -> dict[str, dict[str, object]]:
    listed = json.loads(cloud.command("node", "list", "--json"))["nodes"]
    return {row["name"]: row for row in listed}


def join(member_node: RunningCloud, data: Path, name: str, *arguments: str) -> RunningCloud:
    """Join a new machine to the cluster, as an operator would."""
    join_token = json.loads(member_node.command("node", "token", "--json"))
    machine = RunningCloud(data)
    machine.command(
        "node",
        "join",
        join_token["address"],
        *("--token", join_token["token"], "--name", name, "--devices", "2"),
        *("--cluster-listen", f"127.0.0.1:{free_ports()}"),
        *("--object-port", "0", "--api-port", "0", "--without", "compute", "--json"),
        *arguments,
    )
    machine.env = json.loads(machine.command("env", "--format", "json"))
    return machine


def run_failing_command(cloud: RunningCloud, *arguments: str) -> str:
    result = subprocess.run(
        [BIN / "ringstack", *arguments, "--data", str(cloud.data)],
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 1
    return result.stderr


def wait_until(condition, seconds: float = 10.0) -> None:
    deadline = load_clock.now_s() + seconds
    while not condition():
        assert load_clock.now_s() < deadline
        time.sleep(0.1)


def follows_the_database(machine: Machine) -> bool:
    state = read_state(machine.installation)
    return state is not None and not state.unshared
