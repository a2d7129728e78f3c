"""The recovery of load balancers that have no host."""

from __future__ import annotations

from pathlib import Path

from tests.support.balancer_harness import BalancerHarness


def test_load_balancer_recovers_when_a_host_gets_haproxy(tmp_path: Path) -> None:
    site = BalancerHarness(tmp_path)
    site.host.problem = "HAProxy is not installed"
    site.settle()
    path = f"loadbalancers/{site.balancer()['id']}"
    assert site.get(path)["provisioning_status"] == "ERROR"
    assert site.host.problem in site.get(path)["fault"]
    site.host.problem = ""
    site.settle()
    assert (site.get(path)["provisioning_status"], site.get(path)["fault"]) == ("ACTIVE", "")
    site.network.close()
