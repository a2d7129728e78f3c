"""The cost of high availability, next to a single node on SQLite. `pytest -s` shows the figures."""

from __future__ import annotations

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from bench.api_cpu import Client, create_server, prepare_server
from tests.ha import cost, roles
from tests.support.labs.ha_lab import HaLab, Machine, until

pytestmark = [pytest.mark.slow, pytest.mark.long]
IDLE_S = 60.0  # Includes one run of each periodic task of the node daemon.


def calls_at(lab: HaLab, machine: Machine) -> cost.Calls:
    client = Client(lab.credentials | {"OS_AUTH_URL": machine.api_url})
    until(lambda: client.request("/compute/v2.1/os-hypervisors")["hypervisors"], "a fake host")
    create_server(client, prepare_server(client))
    return cost.common_calls(client)


def test_latency_and_idle_use_are_reported(tmp_path: Path) -> None:
    """The figures depend on the machine's load, so they have no limits."""
    roles.install_packages()
    with HaLab(tmp_path, hosts="fake") as lab:
        lab.nodes[0].command("ha", "enable")
        controllers = list(lab.nodes)
        replicated = calls_at(lab, lab.others(roles.holder(lab, "database"))[0])
        single = lab.add_machine()
        single.command("up", "--detach", *lab.node_options(single, devices=3))
        single.start_fake_host()
        lab.read_credentials(single)
        embedded = calls_at(lab, single)
        for pid in [pid for machine in lab.nodes for pid in machine.pids_of("computed.fakehost")]:
            os.kill(pid, signal.SIGKILL)

        print(f"\n{'median ms':<40}{'SQLite':>8}{'HA':>8}{'ratio':>8}")
        for name, (sqlite_ms, ha_ms) in cost.latencies_ms([embedded, replicated]).items():
            print(f"{name:<40}{sqlite_ms:8.1f}{ha_ms:8.1f}{ha_ms / sqlite_ms:8.1f}")
        print(f"load average {os.getloadavg()[0]:.1f}")
        with ThreadPoolExecutor() as pool:
            uses = pool.map(partial(cost.idle_use, seconds=IDLE_S), ([single], controllers))
        for title, use in zip(("idle single node", "idle controller"), uses, strict=True):
            print(f"\n{title:<40}{'% core':>8}{'MiB':>8}")
            total = [sum(column) for column in zip(*use.values(), strict=True)]
            for name, (percent, mib) in (*use.items(), ("total", total)):
                print(f"{name:<40}{percent:8.1f}{mib:8.0f}")
