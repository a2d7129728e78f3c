"""The example stack of an autoscaling group behind a load balancer, with real guests."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.support.labs.balancer_lab import BalancerLab, fetch, wrk_result
from tests.support.labs.two_node_lab import until

pytestmark = [pytest.mark.slow, pytest.mark.long]
TEMPLATE = Path(__file__).parents[3] / "docs" / "examples" / "load-balancer.yaml"
CONNECTIONS = 8


@pytest.fixture
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BalancerLab]:
    machines = BalancerLab(tmp_path_factory.mktemp("lb"), alone=True)
    yield machines
    machines.end()


def pids_of(program: str, argument: str) -> list[int]:
    pids = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            name, _, arguments = path.read_bytes().partition(b"\0")
            if program.encode() in name and argument.encode() in arguments:
                pids.append(int(path.parent.name))
    return pids


def failures_of(load: subprocess.Popen[str], phase: str) -> int:
    load.send_signal(signal.SIGINT)
    requests, failures = wrk_result(load)
    print(f"{phase}: {failures} of {requests} requests failed")
    assert requests > 10 * CONNECTIONS
    return failures


def test_only_requests_to_a_dying_member_fail(lab: BalancerLab) -> None:
    def stack(*arguments: str | Path) -> Any:
        return lab.alpha.run("openstack", "stack", *arguments).stdout

    def update(parameters: str) -> None:
        stack("update", "--wait", "--existing", "--parameter", parameters, "web")

    def members() -> Any:
        return lab.get(f"pools/{lab.get('pools')[0]['id']}/members")

    def health() -> list[str]:
        return sorted(member["operating_status"] for member in members())

    def bytes_out() -> int:
        return int(lab.get(f"loadbalancers/{balancer_id}/stats")["bytes_out"])

    def wait_for_old_connections() -> None:
        """Wait until every request from before the last reload has an answer or has timed out."""
        until(lambda: len(pids_of("haproxy", balancer_id)) == 1, "the old processes' exit", 90)

    stack("create", "--wait", "-t", TEMPLATE, "web")
    url = stack("output", "show", "web", "url", "-f", "value", "-c", "output_value").strip()
    address, balancer_id = urlsplit(url).netloc, lab.get("loadbalancers")[0]["id"]
    until(lambda: health() == ["ONLINE"] * 2 and lab.answers(address), "the members")
    endpoints = [f"{member['address']}:80" for member in members()]
    assert lab.relative_throughput(balancer_id, address, endpoints, CONNECTIONS) >= 0.9

    load = lab.wrk(url, 900, CONNECTIONS)
    update("size=3;connection_limit=500")
    assert lab.get("listeners")[0]["connection_limit"] == 500
    wait_for_old_connections()
    assert failures_of(load, "scale-out and listener change") == 0
    until(lambda: health() == ["ONLINE"] * 3, "the new member")
    assert len({fetch(lab.connect(address, 80)).text for _ in range(6)}) == 3

    # A frozen guest stays silent. A killed guest loses its connections, and then boots again.
    servers = lab.api("GET", "/compute/v2.1/servers")["servers"]
    [frozen], [killed] = (pids_of("qemu", server["id"]) for server in servers[:2])
    for pid, number in ((frozen, signal.SIGSTOP), (killed, signal.SIGKILL)):
        load = lab.wrk(url, 900, CONNECTIONS)
        before = bytes_out()
        until(lambda before=before: bytes_out() > before + 50_000, "the load")  # type: ignore[misc]
        os.kill(pid, number)
        # These requests start after the death, but before the health monitor detects it.
        connections = [lab.connect(address, 80) for _ in range(6)]
        for connection in connections:
            connection.settimeout(30)
        with ThreadPoolExecutor(len(connections)) as threads:
            assert {answer.status for answer in threads.map(fetch, connections)} == {200}
        until(lambda: "ERROR" in health(), "the health check")
        update(f"connection_limit={number}00")
        wait_for_old_connections()
        # Each connection has one request in flight.
        assert failures_of(load, f"{number.name} and listener change") <= CONNECTIONS

    os.kill(frozen, signal.SIGKILL)
    stack("delete", "--wait", "--yes", "web")
    assert lab.get("loadbalancers") == []
    until(lambda: not pids_of("haproxy", balancer_id), "HAProxy's exit")
