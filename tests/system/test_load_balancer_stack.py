"""The example stack of an autoscaling group behind a load balancer, with real guests."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.support.balancer_lab import BalancerLab, fetch, wrk_result
from tests.support.running_cloud import kill
from tests.support.two_node_lab import until

pytestmark = [pytest.mark.slow, pytest.mark.long]
TEMPLATE = Path(__file__).parents[2] / "docs" / "examples" / "load-balancer.yaml"
CONNECTIONS = 8


@pytest.fixture
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BalancerLab]:
    machines = BalancerLab(tmp_path_factory.mktemp("lb"), alone=True)
    yield machines
    machines.end()


def kill_guest(server_id: str) -> None:
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            command = path.read_bytes()
        except OSError:
            continue
        if b"qemu" in command.partition(b"\0")[0] and server_id.encode() in command:
            kill(int(path.parent.name))
            return
    pytest.fail(f"{server_id} has no QEMU process")


def test_only_requests_to_a_dying_member_fail(lab: BalancerLab) -> None:
    def stack(*arguments: str | Path) -> Any:
        return lab.alpha.run("openstack", "stack", *arguments).stdout

    def output(name: str) -> str:
        return str(stack("output", "show", "web", name, "-f", "value", "-c", "output_value"))

    def health() -> list[str]:
        members = lab.get(f"pools/{lab.get('pools')[0]['id']}/members")
        return sorted(member["operating_status"] for member in members)

    stack("create", "--wait", "-t", TEMPLATE, "--parameter", "size=3", "web")
    url = output("url").strip()
    address = urlsplit(url).netloc
    until(lambda: health() == ["ONLINE"] * 3 and lab.answers(address), "the members")
    assert len({fetch(lab.connect(address, 80)).text for _ in range(6)}) == 3

    load = lab.wrk(url, 600, CONNECTIONS)
    stack("update", "--wait", "--existing", "--parameter", "connection_limit=500", "web")
    assert lab.get("listeners")[0]["connection_limit"] == 500
    load.send_signal(signal.SIGINT)
    requests, failures = wrk_result(load)
    print(f"listener change: {failures} of {requests} requests failed")
    assert (requests > 0, failures) == (True, 0)

    load = lab.wrk(url, 600, CONNECTIONS)
    for dead, server in enumerate(lab.api("GET", "/compute/v2.1/servers")["servers"][:2], 1):
        kill_guest(server["id"])
        until(lambda dead=dead: health().count("ERROR") == dead, "the health check")  # type: ignore[misc]
        stack("update", "--wait", "--existing", "--parameter", f"connection_limit={dead}00", "web")
    # Requests in flight to a dead member fail at the listener's timeout.
    path = f"listeners/{lab.get('listeners')[0]['id']}/stats"
    until(lambda: lab.get(path)["active_connections"] == CONNECTIONS, "the timeouts", 90)
    load.send_signal(signal.SIGINT)
    requests, failures = wrk_result(load)
    print(f"two dead members: {failures} of {requests} requests failed")
    assert failures <= 2 * CONNECTIONS < requests

    stack("delete", "--wait", "--yes", "web")
    assert lab.get("loadbalancers") == []
