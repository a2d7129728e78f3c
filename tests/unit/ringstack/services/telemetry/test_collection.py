"""Tests that host measurements are stored as the server owners' resources and metrics."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from core.errors import Unavailable
from core.telemetry import batches
from core.telemetry.batches import Batch, Reading
from ringstack.services.telemetry.collection.pollsters import Pollsters
from ringstack.services.telemetry.settings import FILE
from tests.support.services.compute_harness import PROJECTS
from tests.support.services.telemetry_harness import KEY, TelemetryHarness
from tests.unit.ringstack.services.telemetry.measurements import host_of


@pytest.fixture
def server(harness: TelemetryHarness) -> Iterator[str]:
    """The ID of a server that runs on the first host."""
    booted = harness.boot(name="web", metadata={"metering.server_group": "blue"})
    yield booted["id"]
    harness.call("DELETE", f"/servers/{booted['id']}")
    harness.run_until_idle()


def get_resource(
    harness: TelemetryHarness, kind: str, name: str, caller: str = "demo"
) -> dict[str, object]:
    """Return a resource as its owner sees it."""
    reply = harness.metric("GET", f"/v1/resource/{kind}/{name}", who=caller)
    assert reply.status == 200, reply
    return dict(reply.body)


def test_server_resource_has_the_servers_attributes(harness: TelemetryHarness, server: str) -> None:
    host = host_of(harness, server)
    harness.measure(host)
    instance = get_resource(harness, "instance", server)
    assert instance["project_id"] == PROJECTS["demo"]
    names = ("display_name", "flavor_name", "host", "server_group", "ended_at")
    assert [instance[name] for name in names] == ["web", "f1", host, "blue", None]
    assert harness.metric("GET", f"/v1/resource/instance/{server}", who="other").status == 403


def test_cpu_metrics_reflect_the_guests_load(harness: TelemetryHarness, server: str) -> None:
    host = host_of(harness, server)
    harness.measure(host)
    harness.fakes[host].machines[server].load = 0.5
    harness.fakes[host].machines[server].started_us = harness.env.wall_us()
    # The guest has restarted, so this poll cannot compute its utilisation.
    harness.measure(host)
    harness.measure(host)
    assert harness.measures(f"instance/{server}/metric/cpu_util")[-1] == pytest.approx(50, 0.01)
    assert harness.measures(f"instance/{server}/metric/cpu")[-1] == pytest.approx(60e9, 0.01)
    assert harness.measures(f"instance/{server}/metric/disk.root.size")[-1] == 1


def test_disks_and_interfaces_have_their_own_resources(
    harness: TelemetryHarness, server: str
) -> None:
    harness.measure(host_of(harness, server))
    for kind, metric in (
        ("instance_disk", "disk.device.read.bytes"),
        ("instance_network_interface", "network.incoming.bytes"),
    ):
        query = {"=": {"instance_id": server}}
        matches = harness.metric("POST", f"/v1/search/resource/{kind}", query).body
        assert len(matches) == 1
        assert metric in matches[0]["metrics"]


def test_unchanged_server_causes_no_database_work(harness: TelemetryHarness, server: str) -> None:
    host = host_of(harness, server)
    harness.measure(host)
    harness.measure(host)  # CPU utilisation is available only from the second poll.
    before = harness.steps.count
    harness.measure(host)
    assert harness.steps.count == before


def test_server_change_creates_a_resource_revision(harness: TelemetryHarness, server: str) -> None:
    host = host_of(harness, server)
    harness.measure(host)
    harness.call("PUT", f"/servers/{server}", {"server": {"name": "db"}})
    harness.measure(host)
    reply = harness.metric("GET", f"/v1/resource/instance/{server}/history")
    assert [revision["display_name"] for revision in reply.body] == ["web", "db"]


def test_late_and_repeated_batches_are_applied_once(harness: TelemetryHarness, server: str) -> None:
    host = host_of(harness, server)
    meters = harness.meters_of(host)
    for _ in range(3):
        harness.env.advance(60)
        harness.run(meters.measure())
    first = meters._outbox.oldest()
    harness.run(meters.send())
    stored = harness.measures(f"instance/{server}/metric/cpu")
    assert len(stored) == 3
    assert first is not None
    harness.run(meters._api.deliver(first[1]))
    assert harness.measures(f"instance/{server}/metric/cpu") == stored


def send_batch(harness: TelemetryHarness, host: str, batch: Batch) -> int:
    """Send a signed batch as a host and return the response status."""
    link = harness.meters_of(host)._api._link  # type: ignore[attr-defined]
    reply = harness.run(link.call("POST", f"/metric/host/{host}", batches.sign(batch, KEY)))
    return int(reply.status)


def test_host_can_report_only_its_own_servers(harness: TelemetryHarness, server: str) -> None:
    host = host_of(harness, server)
    other = next(name for name in harness.fakes if name != host)
    harness.measure(host)
    stored = harness.measures(f"instance/{server}/metric/cpu")
    forged = (Reading(server, "server", "", {"cpu": 1e15}),)
    now_us = harness.env.wall_us()
    assert send_batch(harness, other, Batch(other, 1, now_us, b"", forged)) == 200
    assert send_batch(harness, other, Batch(host, 1, now_us, b"", forged)) == 403
    assert harness.measures(f"instance/{server}/metric/cpu") == stored


def test_only_hosts_may_report(harness: TelemetryHarness, server: str) -> None:
    assert harness.metric("GET", "/host/host1", who="demo").status == 403
    assert harness.metric("POST", "/host/host1", who="admin").status == 403


@pytest.mark.parametrize("value", [float("nan"), float("inf")])
def test_non_finite_values_are_rejected(harness: TelemetryHarness, value: float) -> None:
    forged = (Reading("x", "server", "", {"cpu": value}),)
    assert send_batch(harness, "host1", Batch("host1", 1, 1, b"", forged)) == 400


def test_batch_from_a_fast_clock_is_accepted_once_its_time_arrives(
    harness: TelemetryHarness, server: str
) -> None:
    host = host_of(harness, server)
    harness.measure(host)
    meters = harness.meters_of(host)
    before = len(harness.measures(f"instance/{server}/metric/vcpus"))
    harness.env.advance(600)
    harness.run(meters.measure())
    harness.env.advance(-600)
    with pytest.raises(Unavailable):
        harness.run(meters.send())
    harness.env.advance(600)
    harness.run(meters.send())
    assert len(harness.measures(f"instance/{server}/metric/vcpus")) == before + 1


def test_batch_far_in_the_future_is_rejected(harness: TelemetryHarness) -> None:
    assert (
        send_batch(harness, "host1", Batch("host1", 1, harness.env.wall_us() + 10**10, b"")) == 400
    )


def test_deleted_servers_resources_end_at_its_deletion_time(harness: TelemetryHarness) -> None:
    server = harness.boot(name="short")["id"]
    host = host_of(harness, server)
    harness.measure(host)
    meters = harness.meters_of(host)
    harness.env.advance(30)
    harness.run(meters.measure())  # This batch is sent only after the server has been deleted.
    harness.env.advance(1)
    harness.call("DELETE", f"/servers/{server}")
    harness.run_until_idle()
    harness.run(Pollsters(harness.meterd).poll())
    ended = get_resource(harness, "instance", server)["ended_at"]
    assert ended is not None
    harness.run(meters.send())
    cpu = harness.metric("GET", f"/v1/resource/instance/{server}/metric/cpu/measures").body
    assert len(cpu) > 0
    query = {"=": {"instance_id": server}}
    disks = harness.metric("POST", "/v1/search/resource/instance_disk", query).body
    assert [disk["ended_at"] for disk in disks] == [ended]


def test_long_deleted_resources_are_purged_with_their_points(tmp_path: Path) -> None:
    with contextlib.closing(TelemetryHarness(tmp_path)) as harness:
        server = harness.boot(name="short")["id"]
        harness.measure(host_of(harness, server))
        harness.call("DELETE", f"/servers/{server}")
        harness.run_until_idle()
        pollsters = Pollsters(harness.meterd)
        harness.run(pollsters.poll())
        assert len(harness.run(harness.points.metric_ids())) > 10
        harness.env.advance(400 * 86_400)
        harness.run(pollsters.poll())
        # Only the image size metric remains.
        assert len(harness.run(harness.points.metric_ids())) == 1


def test_points_of_deleted_metrics_are_purged_after_a_daemon_outage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def away(metric_ids: Sequence[str]) -> None:
        raise Unavailable("NoAnswer", f"{metric_ids} cannot be forgotten")

    with contextlib.closing(TelemetryHarness(tmp_path)) as harness:
        metric_id = harness.metric("POST", "/v1/metric", {"archive_policy_name": "low"}).body["id"]
        measures = [{"timestamp": "now", "value": 1}]
        assert harness.metric("POST", f"/v1/metric/{metric_id}/measures", measures).status == 202
        with monkeypatch.context() as patch:
            patch.setattr(harness.meterd.measures, "delete", away)
            assert harness.metric("DELETE", f"/v1/metric/{metric_id}").status == 204
        assert metric_id in harness.run(harness.points.metric_ids())
        harness.run(Pollsters(harness.meterd).run_due_tasks())
        assert metric_id not in harness.run(harness.points.metric_ids())


def test_first_values_under_a_new_archive_policy_are_stored(harness: TelemetryHarness) -> None:
    """The cached list of archive policies can be several minutes old."""
    first = harness.boot(name="first")["id"]
    harness.measure(host_of(harness, first))
    for host in harness.agents:
        harness.report(host)
    policy = {"name": "gold", "definition": [{"granularity": "1m", "timespan": "1d"}]}
    assert harness.metric("POST", "/v1/archive_policy", policy, who="admin").status == 201
    file = harness.directory / "policy" / FILE
    file.parent.mkdir(exist_ok=True)
    file.write_text("other_policies: {vcpus: gold}")
    try:
        server = harness.boot(name="second")["id"]
        harness.measure(host_of(harness, server))
        assert harness.measures(f"instance/{server}/metric/vcpus") == [1]
    finally:
        file.unlink()
    for name in (first, server):
        harness.call("DELETE", f"/servers/{name}")
    harness.run_until_idle()


def test_pollsters_retry_after_a_daemon_outage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with contextlib.closing(TelemetryHarness(tmp_path)) as harness:
        original_write, attempts = harness.meterd.measures.write, list[object]()

        async def write(batch: Any) -> None:
            attempts.append(batch)
            if len(attempts) < 3:
                raise Unavailable("NoAnswer", "the meter daemon cannot be reached")
            await original_write(batch)

        async def work() -> None:
            task = asyncio.create_task(Pollsters(harness.meterd).run_forever())
            async with asyncio.timeout(10):
                while not await harness.points.metric_ids():
                    await asyncio.sleep(0.01)
            task.cancel()

        monkeypatch.setattr(harness.meterd.measures, "write", write)
        monkeypatch.setattr("ringstack.services.telemetry.collection.pollsters.POLL_INTERVAL_S", 0)
        harness.run(work())


def test_pollsters_read_levels_from_the_database(harness: TelemetryHarness) -> None:
    body = {"volume": {"size": 3, "name": "data"}}
    created = harness.call("POST", "/volumes", body, prefix=f"/volume/v3/{PROJECTS['demo']}")
    assert created.status == 202, created
    harness.run_until_idle()
    pollsters = Pollsters(harness.meterd)
    harness.run(pollsters.poll())
    name = created.body["volume"]["id"]
    path = f"/v1/resource/volume/{name}/metric/volume.size/measures?granularity=300"
    assert [value for _, _, value in harness.metric("GET", path).body] == [3]
    before = harness.steps.count
    harness.run(pollsters.poll())
    assert harness.steps.count == before


def test_resource_squatted_by_another_project_is_replaced(harness: TelemetryHarness) -> None:
    """A project that learns an ID before it is measured must not feed the owner's alarms."""
    server = harness.boot(name="known")["id"]
    squatted = {"id": server.upper(), "metrics": {"load": {"archive_policy_name": "low"}}}
    created = harness.metric("POST", "/v1/resource/generic", squatted, who="other")
    assert created.status == 201
    forged = [{"timestamp": "now", "value": 1}]
    measures_path = f"/v1/metric/{created.body['metrics']['load']}/measures"
    assert harness.metric("POST", measures_path, forged, who="other").status == 202
    harness.measure(host_of(harness, server))
    instance = get_resource(harness, "instance", server)
    assert instance["original_resource_id"] == server
    assert "cpu" in instance["metrics"]
    assert "load" not in instance["metrics"]
    assert harness.metric("POST", measures_path, forged, who="other").status == 404
    history = harness.metric("GET", f"/v1/resource/instance/{server}/history").body
    assert PROJECTS["other"] not in {revision["created_by_project_id"] for revision in history}
