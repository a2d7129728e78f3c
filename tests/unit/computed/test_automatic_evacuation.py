"""Automatic evacuation in the compute service, with fake hosts and fake probes."""

from __future__ import annotations

import json

import pytest

from computed.evacuation.monitor import EvacuationMonitor
from core.observability.audit import AUDIT
from core.settings.compute import ComputeSettings
from core.settings.log import LogSettings
from sim.plane.remote import FakeCluster
from tests.support.services.compute_harness import PROJECTS, ComputeHarness
from tests.support.services.migration_harness import MigrationHarness

HOST = "OS-EXT-SRV-ATTR:host"
STEP_S = 10


class Failure:
    """Two API processes that watch a three-node cloud, in which the host `dead` fails."""

    def __init__(self, harness: ComputeHarness, dead: str = "host1") -> None:
        self.harness, self.dead = harness, dead
        self.unreachable = {dead}
        nodes = FakeCluster(["node1", "host1", "host2"], self.unreachable)
        settings = ComputeSettings(evacuate_after_s=20, evacuate_after_shutdown_s=60)
        self.monitors = [EvacuationMonitor(harness.service, nodes, settings) for _ in range(2)]

    def set_status(self, host: str, status: str) -> None:
        [service] = self.harness.admin("GET", f"/os-services?host={host}").body["services"]
        self.harness.admin("PUT", f"/os-services/{service['id']}", {"status": status})

    def boot(self, value: str = "True", **attributes: object) -> str:
        return str(self.harness.boot(metadata={"HA_Enabled": value}, **attributes)["id"])

    def wait(self, seconds: int) -> dict[str, float]:
        """Let time pass while a host is silent, and return the blocked servers by reason."""
        self.harness.apis[self.dead].down = True
        for _ in range(seconds // STEP_S):
            self.harness.env.advance(STEP_S)
            self.harness.report("host2" if self.dead == "host1" else "host1")
            for monitor in self.monitors:
                self.harness.run(monitor.run_once(STEP_S))
        samples = self.monitors[0].collect()
        return {s.labels["reason"]: s.value for s in samples if s.labels and s.value}

    def hosts_of(self, *server_ids: str) -> list[str]:
        return [self.harness.show(server_id)[HOST] for server_id in server_ids]


def test_opted_in_servers_move_once_every_obstacle_is_gone(sqlite_harness: ComputeHarness) -> None:
    failure = Failure(sqlite_harness)
    failure.set_status("host2", "disabled")
    group = {"server_group": {"name": "g", "policy": "affinity"}}
    hints = {
        "group": sqlite_harness.call("POST", "/os-server-groups", group).body["server_group"]["id"]
    }
    running, stopped = failure.boot(hints=hints), failure.boot("yes", hints=hints)
    other = failure.boot("False")
    sqlite_harness.act(stopped, "os-stop")
    assert failure.wait(20) == {}
    assert failure.wait(10) == {"no_valid_host": 2}
    failure.set_status("host2", "enabled")
    failure.set_status("host1", "disabled")
    assert failure.wait(10) == {"host_disabled": 2}
    failure.set_status("host1", "enabled")
    failure.unreachable.clear()
    assert failure.wait(10) == {"node_reachable": 2}
    failure.unreachable.update({"host1", "host2"})
    assert failure.wait(10) == {"no_majority": 2}
    assert failure.hosts_of(running, stopped) == ["host1", "host1"]

    failure.unreachable.remove("host2")
    AUDIT.open(sqlite_harness.directory / "audit", LogSettings())
    try:
        assert failure.wait(10) == {}
    finally:
        AUDIT.open(None, LogSettings())
    sqlite_harness.run_until_idle()
    assert failure.hosts_of(running, stopped, other) == ["host2", "host2", "host1"]
    assert (sqlite_harness.status(running), sqlite_harness.status(stopped)) == ("ACTIVE", "SHUTOFF")
    assert sqlite_harness.fakes["host2"].machines[stopped].boots == 0
    actions = sqlite_harness.call("GET", f"/servers/{running}/os-instance-actions").body[
        "instanceActions"
    ]
    assert [action["action"] for action in actions] == ["evacuate", "create"]
    [log] = (sqlite_harness.directory / "audit").glob("changes*")
    event, _ = map(json.loads, log.read_text().splitlines())
    assert (event["action"], event["project_id"]) == ("evacuate", PROJECTS["demo"])
    assert (event["request_id"], event["source_host"]) == (actions[0]["request_id"], "host1")


def test_clean_shutdown_and_busy_server_delay_the_evacuation(
    sqlite_harness: ComputeHarness,
) -> None:
    failure = Failure(sqlite_harness)
    failure.set_status("host2", "disabled")
    server = failure.boot()
    failure.set_status("host2", "enabled")
    shutdown = sqlite_harness.call("POST", "/host/host1/shutdown", who="service", prefix="/compute")
    assert shutdown.status == 204
    sqlite_harness.call("POST", f"/servers/{server}/action", {"reboot": {"type": "HARD"}})
    sqlite_harness.run(
        sqlite_harness.worker._claim()
    )  # The first attempt is lost with its process.
    sqlite_harness.restart_workers()
    assert failure.wait(60) == {}
    assert failure.wait(10) == {"server_busy": 1}
    sqlite_harness.run(
        sqlite_harness.worker.run_until_idle()
    )  # The reboot fails at its earlier deadline.
    assert failure.wait(10) == {}
    sqlite_harness.run_until_idle()
    assert (sqlite_harness.status(server), *failure.hosts_of(server)) == ("ACTIVE", "host2")


@pytest.mark.parametrize("dead", ["host1", "host2"])
def test_server_is_evacuated_after_an_interrupted_live_migration(
    sqlite_harness: ComputeHarness, dead: str
) -> None:
    """Either the source dies during the copy, or the target dies just after the switch."""
    migration = MigrationHarness(sqlite_harness, metadata={"HA_Enabled": "True"})
    failure, survivor = Failure(sqlite_harness, dead), "host2" if dead == "host1" else "host1"
    if dead == "host1":
        migration.start_endless()
    else:
        migration.start(host="host2")
        migration.exports["host2"].down = True  # The volume's writer cannot follow the guest.
        migration.run_until(lambda: migration.record()["status"] == "post-migrating")
    migration.exports[dead].down = True
    sqlite_harness.restart_agent(dead)
    blocked = failure.wait(30)
    assert blocked == ({"server_busy": 1} if dead == "host1" else {})
    # The job rolls back once the live target has refused the guest.
    sqlite_harness.run_until_idle()
    assert failure.wait(10) == {}
    sqlite_harness.run_until_idle()
    server = sqlite_harness.show(migration.server_id)
    assert (server["status"], server[HOST]) == ("ACTIVE", survivor)
    assert migration.exports[survivor].open_exports
