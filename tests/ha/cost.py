"""Measurements of the cost of high availability: API latency, and the use of an idle node."""

from __future__ import annotations

import contextlib
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial

import psutil

from bench.api_cpu import Client, read_paths
from tests.support.labs.ha_lab import Machine

ROUNDS = 10
CALLS_PER_ROUND = 10
Calls = dict[str, Callable[[], object]]


def common_calls(client: Client) -> Calls:
    """Return the common API calls by name. The cloud must have a server."""
    server = client.request("/compute/v2.1/servers/detail")["servers"][0]
    server_path = f"/compute/v2.1/servers/{server['id']}"
    paths = read_paths(client, {"server": {"imageRef": server["image"]["id"]}}, server_path)
    paths["list servers"] = "/compute/v2.1/servers/detail"
    network_id = client.request("/network/v2.0/networks")["networks"][0]["id"]

    def rename(path: str, kind: str) -> None:
        client.request(path, {kind: {"name": f"n{time.monotonic_ns()}"}}, "PUT")

    def create_and_delete_port() -> None:
        port = client.request("/network/v2.0/ports", {"port": {"network_id": network_id}})["port"]
        client.request(f"/network/v2.0/ports/{port['id']}", b"", "DELETE")

    return {
        **{name: partial(client.request, path) for name, path in paths.items()},
        "rename a server": partial(rename, server_path, "server"),
        "rename a network": partial(rename, f"/network/v2.0/networks/{network_id}", "network"),
        "create and delete a port": create_and_delete_port,
    }


def latencies_ms(clouds: Sequence[Calls]) -> dict[str, list[float]]:
    """Return each call's median latency in each cloud. The clouds alternate, to share any noise."""
    samples: dict[str, list[list[float]]] = {name: [[] for _ in clouds] for name in clouds[0]}
    for name in [*samples] * ROUNDS:
        for calls, times_ms in zip(clouds, samples[name], strict=True):
            for _ in range(CALLS_PER_ROUND):
                start_s = time.perf_counter()
                calls[name]()
                times_ms.append((time.perf_counter() - start_s) * 1000)
    return {name: [*map(statistics.median, series)] for name, series in samples.items()}


def idle_use(machines: Sequence[Machine], seconds: float) -> dict[str, tuple[float, float]]:
    """Return each program's percentage of a core and its MiB (PSS), averaged over the machines."""
    pids = [pid for machine in machines for pid in machine.pids()]
    before_s = {}
    for pid in pids:
        with contextlib.suppress(OSError, psutil.Error):  # The process has exited.
            before_s[pid] = _cpu_s(pid)
    time.sleep(seconds)
    percent, mib = defaultdict[str, float](float), defaultdict[str, float](float)
    for pid in (pid for machine in machines for pid in machine.pids()):
        with contextlib.suppress(OSError, psutil.Error):
            process = psutil.Process(pid)
            name = _program(process)
            percent[name] += (_cpu_s(pid) - before_s.get(pid, 0)) / seconds * 100 / len(machines)
            mib[name] += process.memory_full_info().pss / 2**20 / len(machines)
    return {name: (percent[name], mib[name]) for name in sorted(percent)}


def _cpu_s(pid: int) -> float:
    times = psutil.Process(pid).cpu_times()
    # This is the ID of another process's CPU clock; see clock_getcpuclockid(3).
    return float(time.clock_gettime(~pid << 3 | 2) + times.children_user + times.children_system)


def _program(process: psutil.Process) -> str:
    words = process.cmdline()
    return str(words[words.index("-m") + 1] if "-m" in words else process.name())
