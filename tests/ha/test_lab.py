"""The lab itself: its faults reach a whole machine, and it leaves nothing behind."""

from __future__ import annotations

from pathlib import Path

import pytest
import requests

from core.runtime.netns import list_namespaces
from tests.support.labs.ha_lab import HaLab, until
from tests.support.servers.postgres import PostgresServer

pytestmark = [pytest.mark.slow, pytest.mark.long]
SERVICES = "/compute/v2.1/os-services?binary=nova-compute"


def test_faults_reach_the_whole_machine(tmp_path: Path, postgres: PostgresServer) -> None:
    with HaLab(tmp_path, hosts="fake", database=postgres.new_database()) as lab:
        first, second, third = lab.nodes
        api = first.api().at(third)
        until(lambda: len(api.call("GET", SERVICES)["services"]) == 3, "the fake hosts")
        assert "admin" in second.client("openstack", "project", "list").stdout
        for fault, repair in (
            (third.freeze, third.thaw),
            (third.cut_off, third.reconnect),
            (third.power_off, third.power_on),
        ):
            fault()
            with pytest.raises(requests.RequestException):
                api.request("GET", SERVICES, timeout=1)
            repair()
            until(lambda: api.request("GET", SERVICES).ok, "the repaired machine")
        pids = [pid for machine in lab.nodes for pid in machine.pids()]
    assert not lab.root.exists()
    assert list_namespaces(lab.network.hub) == []
    assert not any(Path(f"/proc/{pid}/ns/net").exists() for pid in pids)
    assert (tmp_path / "n2" / "supervisor.log").exists()
