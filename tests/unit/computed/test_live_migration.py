"""Live migration through the API with fake hosts, including a fault at every step."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from blockd.db import attachments, volumes
from computed import migration_protocol as protocol
from computed.agent import migrations
from computed.contract import CRASHED, PAUSED
from computed.db import live_migrations, migration_records
from computed.hostsync.desired_state import prepare_to_send
from core.errors import Unavailable
from networkd.db import ports
from tests.support.services.compute_harness import PROJECTS, ComputeHarness
from tests.support.services.migration_harness import MigrationHarness

SOURCE_STEPS = ("connect", "paused", "received", "sent", "hand over")
TARGET_STEPS = ("accept", "activate", "activated")
long = pytest.mark.long


@pytest.fixture(autouse=True)
def quick_agents(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(migrations, "PROGRESS_EVERY_S", 0.01)
    monkeypatch.setattr(migrations, "RETRY_S", 0.01)
    monkeypatch.setattr("computed.agent.loop.OBSERVE_EVERY_S", 0.03)


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[MigrationHarness]:
    harness = ComputeHarness(tmp_path, hosts=3)
    yield MigrationHarness(harness)
    harness.close()


def last_action(lab: MigrationHarness, name: str = "live-migration") -> dict[str, str]:
    path = f"{lab.path}/os-instance-actions"
    actions = lab.harness.admin("GET", path).body["instanceActions"]
    events = [
        lab.harness.admin("GET", f"{path}/{action['request_id']}").body["instanceAction"]["events"][
            0
        ]
        for action in actions
        if action["action"] == name
    ]
    return dict(events[0])


def test_server_moves_there_and_back_without_a_reboot(harness: ComputeHarness) -> None:
    lab = MigrationHarness(harness)
    attachment_ids = set(harness.volumes.attachments)
    for target in ("host2", "host1"):
        assert lab.start().status == 202
        assert (harness.status(lab.server_id), lab.record()["status"]) == ("MIGRATING", "queued")
        assert harness.admin("POST", f"{lab.path}/action", {"os-stop": None}).status == 409
        reset = {"os-resetState": {"state": "active"}}
        assert harness.admin("POST", f"{lab.path}/action", reset).status == 409
        lab.check_only_on(target)
        record = lab.record()
        assert (record["status"], record["migration_type"]) == ("completed", "live-migration")
        assert last_action(lab)["result"] == "Success"
        [attachment] = harness.volumes.rows(attachments.TABLE)
        data = attachment["connection"]["data"]
        assert (attachment["host"], data["node"], "migrating_to" in data) == (target, target, False)
    assert set(harness.volumes.attachments) == attachment_ids
    assert harness.admin("GET", f"{lab.path}/migrations").body == {"migrations": []}
    assert harness.admin("GET", f"{lab.path}/migrations/{record['id']}").status == 404


@long
def test_progress_abort_and_force_complete(lab: MigrationHarness) -> None:
    harness, path = lab.harness, lab.start_endless()
    [entry] = harness.admin("GET", f"{lab.path}/migrations").body["migrations"]
    assert (entry["status"], entry["memory_remaining_bytes"]) == ("running", 256 << 20)
    assert harness.show(lab.server_id)["progress"] == 50
    assert lab.record()["links"][0]["href"].endswith(path)
    assert harness.call("DELETE", path).status in {403, 404}
    assert harness.admin("DELETE", path).status == 202
    lab.check_only_on("host1")
    assert lab.record()["status"] == "cancelled"
    assert harness.admin("DELETE", path).status == 409

    path = lab.start_endless()
    assert harness.admin("POST", f"{path}/action", {"force_complete": None}).status == 202
    lab.check_only_on("host2")


def test_requests_that_cannot_start(lab: MigrationHarness) -> None:
    harness = lab.harness
    for version, arguments in (
        ("2.24", {"block_migration": False}),
        ("2.24", {"disk_over_commit": False}),
        ("2.25", {"disk_over_commit": False}),
        ("2.29", {"force": True, "host": "host2"}),
        ("2.30", {"force": True}),
        ("2.68", {"force": True, "host": "host2"}),
        ("2.96", {"block_migration": True}),
        ("2.96", {"block_migration": "maybe"}),
        ("2.96", {"host": "nowhere"}),
        ("2.33", {"host": "host1"}),
    ):
        assert lab.start(version, **arguments).status == 400, (version, arguments)
    for name, changes in (("host1", {"cpu_features": "avx sse"}), ("host3", {"cpu_vendor": "x"})):
        harness.fakes[name]._capacity = replace(harness.fakes[name]._capacity, **changes)
        harness.report(name)
    harness.env.advance(1)
    assert lab.start().status == 202
    assert (lab.record()["status"], harness.status(lab.server_id)) == ("error", "ACTIVE")
    details = last_action(lab)["details"]
    assert "host2: its CPU lacks avx, sse; host3: its CPU is from another vendor" in details
    lab.check_only_on("host1")


@long
def test_queued_migration_is_aborted_from_2_65(lab: MigrationHarness) -> None:
    assert lab.start("2.24", block_migration=False, disk_over_commit=False).status == 202
    path = f"{lab.path}/migrations/{lab.record()['id']}"
    assert lab.harness.admin("POST", f"{path}/action", {"force_complete": None}).status == 400
    assert lab.harness.admin("DELETE", path, version="2.64").status == 400
    assert lab.harness.admin("DELETE", path, version="2.65").status == 202
    lab.check_only_on("host1")


@long
def test_paused_server_stays_paused(lab: MigrationHarness) -> None:
    lab.harness.act(lab.server_id, "pause", who="admin")
    lab.start(host="host2")
    lab.harness.run_until_idle()
    assert lab.harness.status(lab.server_id) == "PAUSED"
    assert lab.harness.fakes["host2"].machines[lab.server_id].power == PAUSED
    lab.harness.act(lab.server_id, "unpause", who="admin")
    lab.check_only_on("host2")


@long
def test_anti_affinity_counts_the_target_unless_forced(sqlite_harness: ComputeHarness) -> None:
    sqlite_harness.add_host("host3")
    body = {"server_group": {"name": "apart", "policy": "anti-affinity"}}
    group = sqlite_harness.admin("POST", "/os-server-groups", body).body["server_group"]["id"]
    lab = MigrationHarness(sqlite_harness, hints={"group": group})
    other = sqlite_harness.boot(who="admin", host="host2", hints={"group": group})["id"]
    assert lab.start().status == 202
    assert lab.record()["dest_compute"] == "host3"
    action = {"host": "host3", "block_migration": False}
    path = f"/servers/{other}/action"
    assert (
        sqlite_harness.admin("POST", path, {"os-migrateLive": action}, version="2.30").status == 400
    )
    forced = {"os-migrateLive": action | {"force": True}}
    assert sqlite_harness.admin("POST", path, forced, version="2.30").status == 202


@long
def test_multiattach_volume_moves_unless_the_source_serves_others(lab: MigrationHarness) -> None:
    harness = lab.harness
    volume = harness.volumes.add(multiattach=True, project_id=PROJECTS["admin"])
    other = harness.boot(who="admin", host="host2")["id"]
    for server_id in (lab.server_id, other):
        body = {"volumeAttachment": {"volumeId": volume.id}}
        reply = harness.admin("POST", f"/servers/{server_id}/os-volume_attachments", body)
        assert reply.status == 200, reply.raw
        harness.run_until_idle()
    assert "serves the multiattach volume" in str(lab.start("2.33").body)
    for target, relay_hosts in (("host3", ["host3"]), ("host1", [])):
        harness.act(
            other, "os-migrateLive", {"host": target, "block_migration": "auto"}, who="admin"
        )
        assert lab.record()["status"] == "completed"
        assert [name for name, exports in lab.exports.items() if exports.relays] == relay_hosts


@long
def test_source_keeps_its_dhcp_port_while_a_lease_may_name_it(
    sqlite_harness: ComputeHarness,
) -> None:
    [subnet] = sqlite_harness.admin("GET", "/subnets", prefix="/network/v2.0").body["subnets"]
    body = {"subnet": {"enable_dhcp": True}}
    sqlite_harness.admin("PUT", f"/subnets/{subnet['id']}", body, prefix="/network/v2.0")
    lab = MigrationHarness(sqlite_harness)

    def dhcp_hosts() -> set[str]:
        port_rows = sqlite_harness.networks.rows(ports.TABLE)
        return {row["host"] for row in port_rows if row["device_owner"] == ports.DHCP}

    lab.start()
    lab.check_only_on("host2")
    assert dhcp_hosts() == {"host1", "host2"}
    sqlite_harness.admin("DELETE", lab.path)
    sqlite_harness.run_until_idle()
    assert dhcp_hosts() == set()


@long
def test_port_that_leaves_its_server_loses_its_second_binding(lab: MigrationHarness) -> None:
    harness = lab.harness
    lab.start_endless()
    [port] = [row for row in harness.networks.rows(ports.TABLE) if row["migrating_to"]]
    body = {"port": {"device_id": ""}}
    assert harness.admin("PUT", f"/ports/{port['id']}", body, prefix="/network/v2.0").status == 200
    assert not any(row["migrating_to"] for row in harness.networks.rows(ports.TABLE))


@long
def test_queued_migration_holds_no_worker_slot(
    lab: MigrationHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("computed.jobs.live_migration.CONCURRENT_PER_SOURCE", 0)
    lab.start()
    lab.harness.run(asyncio.wait_for(lab.harness.worker.run_until_idle(), 2))
    assert lab.record()["status"] == "queued"
    monkeypatch.setattr("computed.jobs.live_migration.CONCURRENT_PER_SOURCE", 1)
    lab.harness.env.advance(1)
    lab.check_only_on(lab.record()["dest_compute"])


@long
def test_deletion_removes_the_guest_from_both_hosts(lab: MigrationHarness) -> None:
    harness = lab.harness
    lab.start_endless()
    assert harness.admin("DELETE", lab.path).status == 204
    harness.run_until_idle()
    lab.run_until(lambda: not any(fake.machines for fake in harness.fakes.values()))
    assert (lab.record()["status"], harness.volumes.attachments) == ("cancelled", {})
    assert not any(exports.relays or exports.open_exports for exports in lab.exports.values())
    statistics = harness.admin("GET", "/os-hypervisors/statistics", version="2.80").body
    assert statistics["hypervisor_statistics"]["vcpus_used"] == 0


@long
def test_transfer_times_out(lab: MigrationHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("computed.db.live_migrations.TIMEOUT_S_MIN", 0)
    monkeypatch.setattr("computed.db.live_migrations.TIMEOUT_S_PER_GIB", 0)
    lab.harness.fakes["host1"].migrator.never_converges = True
    lab.start()
    lab.check_only_on("host1")
    assert "the memory was not copied within" in last_action(lab)["details"]


@long
def test_api_crashes_at_every_step(lab: MigrationHarness) -> None:
    for step in range(1, 60):
        target = ("host1", "host2")[step % 2]
        lab.start(host=target)
        crashed = lab.harness.die_at(step)
        assert len(lab.running_on()) <= 1
        lab.check_only_on(target)
        if not crashed:
            assert step > 8
            return
    raise AssertionError("the migration has too many steps")


class AgentKilled(BaseException):
    """The death of an agent, which no handler in the agent catches."""


def fail_at(lab: MigrationHarness, step: str, error: BaseException) -> list[str]:
    """Raise `error` once at a step, check every step for two copies, and return the steps seen."""
    steps_seen: list[str] = []

    def on_step(name: str) -> None:
        assert len(lab.running_on()) <= 1
        steps_seen.append(name)
        if name == step and steps_seen.count(name) == 1:
            raise error

    for fake in lab.harness.fakes.values():
        fake.migrator.on_step = on_step
    return steps_seen


@long
@pytest.mark.parametrize("step", [*SOURCE_STEPS, *TARGET_STEPS])
def test_hypervisor_fails_at_a_step(lab: MigrationHarness, step: str) -> None:
    fail_at(lab, step, Unavailable("Hypervisor", "the connection was lost"))
    lab.start(host="host2")
    stays = step in {"accept", "connect", "paused", "received"}
    lab.check_only_on("host1" if stays else "host2")
    assert lab.record()["status"] == ("error" if stays else "completed")


@long
@pytest.mark.parametrize("step", [*SOURCE_STEPS, *TARGET_STEPS])
def test_agent_restarts_at_a_step(lab: MigrationHarness, step: str) -> None:
    steps_seen = fail_at(lab, step, AgentKilled())
    lab.start(host="host2")
    lab.run_until(lambda: step in steps_seen)
    lab.harness.restart_agent("host1" if step in SOURCE_STEPS else "host2")
    lab.check_only_on("host1" if step == "received" else "host2")


@long
def test_guest_restarts_if_the_switch_overtakes_a_refusal(lab: MigrationHarness) -> None:
    harness, target = lab.harness, lab.harness.fakes["host2"]
    steps_seen = fail_at(lab, "hand over", AgentKilled())
    lab.start(host="host2")
    lab.run_until(lambda: "hand over" in steps_seen)
    harness.restart_agent("host1")

    async def order_refusal() -> None:
        async with harness.database.write() as db:
            [row] = await live_migrations.list_on_host(db, "host2")
            await live_migrations.update(db, harness.service, row, abort=True, refuse=True)

    def run_agent(host: str, state: str) -> None:
        def has_reported() -> bool:
            [row] = harness.volumes.rows(migration_records.TABLE)
            return state in row["live"].values()

        task = harness.loop.create_task(harness.agents[host].run_forever())
        harness.wait_for(has_reported)
        harness.run(harness._stop([task]))

    assert target.machines[lab.server_id].power == PAUSED
    harness.run(order_refusal())
    run_agent("host2", protocol.REFUSED)
    run_agent("host1", protocol.SENT)
    lab.check_only_on("host2")


@long
@pytest.mark.parametrize("step", [*SOURCE_STEPS, *TARGET_STEPS])
@pytest.mark.parametrize("dead_hosts", ["host1", "host2", "host1 host2"])
def test_hosts_die_at_a_step(lab: MigrationHarness, step: str, dead_hosts: str) -> None:
    harness, dead = lab.harness, dead_hosts.split()
    steps_seen = fail_at(lab, step, AgentKilled())
    lab.start(host="host2")
    lab.run_until(lambda: step in steps_seen)
    for name in ("host1", "host2"):
        harness.restart_agent(name)
    for name in dead:
        lab.set_down(name)
        lab.exports[name].down = True
        for guest in harness.fakes[name].machines.values():
            guest.power, guest.was_sent = CRASHED, False

    def is_running_or_evacuated() -> bool:
        assert len(lab.running_on()) <= 1
        if harness.status(lab.server_id) == "ACTIVE" and lab.running_on():
            return True
        body = {"evacuate": {"host": "host3"}}
        return harness.admin("POST", f"{lab.path}/action", body, version="2.94").status == 200

    lab.run_until(is_running_or_evacuated)
    harness.run_until_idle()
    [host] = lab.running_on()
    for name in dead:
        lab.set_down(name, down=False)
        lab.exports[name].down = False
        lab.exports[name].relays.clear()
        lab.exports[name].open_exports.clear()
    lab.check_only_on(host)


def test_order_to_send_needs_an_acknowledged_write(
    lab: MigrationHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = lab.harness
    lab.start_endless()
    version = harness.run(prepare_to_send(harness.service, "host1")).version
    with monkeypatch.context() as patch:
        patch.setattr(
            harness.service.database, "write", Mock(side_effect=Unavailable("CutOff", ""))
        )
        assert harness.run(prepare_to_send(harness.service, "host1", version)).version == version
        with pytest.raises(Unavailable):
            harness.run(prepare_to_send(harness.service, "host1", "an earlier version"))


@long
def test_volume_that_was_reset_to_error_still_moves(lab: MigrationHarness) -> None:
    harness, path = lab.harness, lab.start_endless()

    async def reset() -> None:
        async with harness.service.database.write() as db:
            await db.execute(volumes.TABLE.update().values(status="error"))

    harness.run(reset())
    assert harness.admin("POST", f"{path}/action", {"force_complete": None}).status == 202
    lab.check_only_on("host2")
