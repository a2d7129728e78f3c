"""The recovery of load balancers that have no host."""

from __future__ import annotations

from pathlib import Path

from tests.support.services.balancer_harness import BalancerHarness


def test_load_balancer_recovers_when_a_host_gets_haproxy(tmp_path: Path) -> None:
    harness = BalancerHarness(tmp_path)
    harness.host.problem = "HAProxy is not installed"
    harness.settle()
    path = f"loadbalancers/{harness.balancer()['id']}"
    assert harness.get(path)["provisioning_status"] == "ERROR"
    assert harness.host.problem in harness.get(path)["fault"]
    harness.host.problem = ""
    harness.settle()
    assert (harness.get(path)["provisioning_status"], harness.get(path)["fault"]) == ("ACTIVE", "")
    harness.network.close()
