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
from meterd.collection.pollsters import Pollsters
from meterd.settings import FILE
from tests.support.compute_harness import PROJECTS
from tests.support.telemetry_harness import KEY, TelemetryHarness
from tests.unit.meterd.measurements import host_of


@pytest.fixture
def server(site: TelemetryHarness) -> Iterator[str]:
    """The ID of a server that runs on the first host."""
    booted = site.boot(name="web", metadata={"metering.server_group": "blue"})
    yield booted["id"]
    site.call("DELETE", f"/servers/{booted['id']}")
    site.run_until_idle()


def get_resource(
    site: TelemetryHarness, kind: str, name: str, caller: str = "demo"
) -> dict[str, object]:
    """Return a resource as its owner sees it."""
    reply = site.metric("GET", f"/v1/resource/{kind}/{name}", who=caller)
    assert reply.status == 200, reply
    return dict(reply.body)


def test_server_resource_has_the_servers_attributes(site: TelemetryHarness, server: str) -> None:
    host = host_of(site, server)
    site.measure(host)
    instance = get_resource(site, "instance", server)
    assert instance["project_id"] == PROJECTS["demo"]
    names = ("display_name", "flavor_name", "host", "server_group", "ended_at")
    assert [instance[name] for name in names] == ["web", "f1", host, "blue", None]
    assert site.metric("GET", f"/v1/resource/instance/{server}", who="other").status == 403


def test_cpu_metrics_reflect_the_guests_load(site: TelemetryHarness, server: str) -> None:
    host = host_of(site, server)
    site.measure(host)
    site.fakes[host].machines[server].load = 0.5
    site.fakes[host].machines[server].started_us = site.env.wall_us()
    # The guest has restarted, so this poll cannot compute its utilisation.
    site.measure(host)
    site.measure(host)
    assert site.measures(f"instance/{server}/metric/cpu_util")[-1] == pytest.approx(50, 0.01)
    assert site.measures(f"instance/{server}/metric/cpu")[-1] == pytest.approx(60e9, 0.01)
    assert site.measures(f"instance/{server}/metric/disk.root.size")[-1] == 1


def test_disks_and_interfaces_have_their_own_resources(site: TelemetryHarness, server: str) -> None:
    site.measure(host_of(site, server))
    for kind, metric in (
        ("instance_disk", "disk.device.read.bytes"),
        ("instance_network_interface", "network.incoming.bytes"),
    ):
        query = {"=": {"instance_id": server}}
        matches = site.metric("POST", f"/v1/search/resource/{kind}", query).body
        assert len(matches) == 1
        assert metric in matches[0]["metrics"]


def test_unchanged_server_causes_no_database_work(site: TelemetryHarness, server: str) -> None:
    host = host_of(site, server)
    site.measure(host)
    site.measure(host)  # CPU utilisation is available only from the second poll.
    before = site.steps.count
    site.measure(host)
    assert site.steps.count == before


def test_server_change_creates_a_resource_revision(site: TelemetryHarness, server: str) -> None:
    host = host_of(site, server)
    site.measure(host)
    site.call("PUT", f"/servers/{server}", {"server": {"name": "db"}})
    site.measure(host)
    reply = site.metric("GET", f"/v1/resource/instance/{server}/history")
    assert [revision["display_name"] for revision in reply.body] == ["web", "db"]


def test_late_and_repeated_batches_are_applied_once(site: TelemetryHarness, server: str) -> None:
    host = host_of(site, server)
    meters = site.meters_of(host)
    for _ in range(3):
        site.env.advance(60)
        site.run(meters.measure())
    first = meters._outbox.oldest()
    site.run(meters.send())
    stored = site.measures(f"instance/{server}/metric/cpu")
    assert len(stored) == 3
    assert first is not None
    site.run(meters._api.deliver(first[1]))
    assert site.measures(f"instance/{server}/metric/cpu") == stored


def send_batch(site: TelemetryHarness, host: str, batch: Batch) -> int:
    """Send a signed batch as a host and return the response status."""
    link = site.meters_of(host)._api._link  # type: ignore[attr-defined]
    reply = site.run(link.call("POST", f"/metric/host/{host}", batches.sign(batch, KEY)))
    return int(reply.status)


def test_host_can_report_only_its_own_servers(site: TelemetryHarness, server: str) -> None:
    host = host_of(site, server)
    other = next(name for name in site.fakes if name != host)
    site.measure(host)
    stored = site.measures(f"instance/{server}/metric/cpu")
    forged = (Reading(server, "server", "", {"cpu": 1e15}),)
    now_us = site.env.wall_us()
    assert send_batch(site, other, Batch(other, 1, now_us, b"", forged)) == 200
    assert send_batch(site, other, Batch(host, 1, now_us, b"", forged)) == 403
    assert site.measures(f"instance/{server}/metric/cpu") == stored


def test_only_hosts_may_report(site: TelemetryHarness, server: str) -> None:
    assert site.metric("GET", "/host/host1", who="demo").status == 403
    assert site.metric("POST", "/host/host1", who="admin").status == 403


@pytest.mark.parametrize("value", [float("nan"), float("inf")])
def test_non_finite_values_are_rejected(site: TelemetryHarness, value: float) -> None:
    forged = (Reading("x", "server", "", {"cpu": value}),)
    assert send_batch(site, "host1", Batch("host1", 1, 1, b"", forged)) == 400


def test_batch_from_a_fast_clock_is_accepted_once_its_time_arrives(
    site: TelemetryHarness, server: str
) -> None:
    host = host_of(site, server)
    site.measure(host)
    meters = site.meters_of(host)
    before = len(site.measures(f"instance/{server}/metric/vcpus"))
    site.env.advance(600)
    site.run(meters.measure())
    site.env.advance(-600)
    with pytest.raises(Unavailable):
        site.run(meters.send())
    site.env.advance(600)
    site.run(meters.send())
    assert len(site.measures(f"instance/{server}/metric/vcpus")) == before + 1


def test_batch_far_in_the_future_is_rejected(site: TelemetryHarness) -> None:
    assert send_batch(site, "host1", Batch("host1", 1, site.env.wall_us() + 10**10, b"")) == 400


def test_deleted_servers_resources_end_at_its_deletion_time(site: TelemetryHarness) -> None:
    server = site.boot(name="short")["id"]
    host = host_of(site, server)
    site.measure(host)
    meters = site.meters_of(host)
    site.env.advance(30)
    site.run(meters.measure())  # This batch is sent only after the server has been deleted.
    site.env.advance(1)
    site.call("DELETE", f"/servers/{server}")
    site.run_until_idle()
    site.run(Pollsters(site.meterd).poll())
    ended = get_resource(site, "instance", server)["ended_at"]
    assert ended is not None
    site.run(meters.send())
    cpu = site.metric("GET", f"/v1/resource/instance/{server}/metric/cpu/measures").body
    assert len(cpu) > 0
    query = {"=": {"instance_id": server}}
    disks = site.metric("POST", "/v1/search/resource/instance_disk", query).body
    assert [disk["ended_at"] for disk in disks] == [ended]


def test_long_deleted_resources_are_purged_with_their_points(tmp_path: Path) -> None:
    with contextlib.closing(TelemetryHarness(tmp_path)) as site:
        server = site.boot(name="short")["id"]
        site.measure(host_of(site, server))
        site.call("DELETE", f"/servers/{server}")
        site.run_until_idle()
        pollsters = Pollsters(site.meterd)
        site.run(pollsters.poll())
        assert len(site.run(site.points.metric_ids())) > 10
        site.env.advance(400 * 86_400)
        site.run(pollsters.poll())
        # Only the image size metric remains.
        assert len(site.run(site.points.metric_ids())) == 1


def test_points_of_deleted_metrics_are_purged_after_a_daemon_outage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def away(metric_ids: Sequence[str]) -> None:
        raise Unavailable("NoAnswer", f"{metric_ids} cannot be forgotten")

    with contextlib.closing(TelemetryHarness(tmp_path)) as site:
        metric_id = site.metric("POST", "/v1/metric", {"archive_policy_name": "low"}).body["id"]
        measures = [{"timestamp": "now", "value": 1}]
        assert site.metric("POST", f"/v1/metric/{metric_id}/measures", measures).status == 202
        with monkeypatch.context() as patch:
            patch.setattr(site.meterd.measures, "delete", away)
            assert site.metric("DELETE", f"/v1/metric/{metric_id}").status == 204
        assert metric_id in site.run(site.points.metric_ids())
        site.run(Pollsters(site.meterd).run_due_tasks())
        assert metric_id not in site.run(site.points.metric_ids())


def test_first_values_under_a_new_archive_policy_are_stored(site: TelemetryHarness) -> None:
    """The cached list of archive policies can be several minutes old."""
    first = site.boot(name="first")["id"]
    site.measure(host_of(site, first))
    for host in site.agents:
        site.report(host)
    policy = {"name": "gold", "definition": [{"granularity": "1m", "timespan": "1d"}]}
    assert site.metric("POST", "/v1/archive_policy", policy, who="admin").status == 201
    file = site.directory / "policy" / FILE
    file.parent.mkdir(exist_ok=True)
    file.write_text("other_policies: {vcpus: gold}")
    try:
        server = site.boot(name="second")["id"]
        site.measure(host_of(site, server))
        assert site.measures(f"instance/{server}/metric/vcpus") == [1]
    finally:
        file.unlink()
    for name in (first, server):
        site.call("DELETE", f"/servers/{name}")
    site.run_until_idle()


def test_pollsters_retry_after_a_daemon_outage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with contextlib.closing(TelemetryHarness(tmp_path)) as site:
        original_write, attempts = site.meterd.measures.write, list[object]()

        async def write(batch: Any) -> None:
            attempts.append(batch)
            if len(attempts) < 3:
                raise Unavailable("NoAnswer", "the meter daemon cannot be reached")
            await original_write(batch)

        async def work() -> None:
            task = asyncio.create_task(Pollsters(site.meterd).run_forever())
            async with asyncio.timeout(10):
                while not await site.points.metric_ids():
                    await asyncio.sleep(0.01)
            task.cancel()

        monkeypatch.setattr(site.meterd.measures, "write", write)
        monkeypatch.setattr("meterd.collection.pollsters.POLL_INTERVAL_S", 0)
        site.run(work())


def test_pollsters_read_levels_from_the_database(site: TelemetryHarness) -> None:
    body = {"volume": {"size": 3, "name": "data"}}
    created = site.call("POST", "/volumes", body, prefix=f"/volume/v3/{PROJECTS['demo']}")
    assert created.status == 202, created
    site.run_until_idle()
    pollsters = Pollsters(site.meterd)
    site.run(pollsters.poll())
    name = created.body["volume"]["id"]
    path = f"/v1/resource/volume/{name}/metric/volume.size/measures?granularity=300"
    assert [value for _, _, value in site.metric("GET", path).body] == [3]
    before = site.steps.count
    site.run(pollsters.poll())
    assert site.steps.count == before


def test_resource_squatted_by_another_project_is_replaced(site: TelemetryHarness) -> None:
    """A project that learns an ID before it is measured must not feed the owner's alarms."""
    server = site.boot(name="known")["id"]
    squatted = {"id": server.upper(), "metrics": {"load": {"archive_policy_name": "low"}}}
    created = site.metric("POST", "/v1/resource/generic", squatted, who="other")
    assert created.status == 201
    forged = [{"timestamp": "now", "value": 1}]
    measures_path = f"/v1/metric/{created.body['metrics']['load']}/measures"
    assert site.metric("POST", measures_path, forged, who="other").status == 202
    site.measure(host_of(site, server))
    instance = get_resource(site, "instance", server)
    assert instance["original_resource_id"] == server
    assert "cpu" in instance["metrics"]
    assert "load" not in instance["metrics"]
    assert site.metric("POST", measures_path, forged, who="other").status == 404
    history = site.metric("GET", f"/v1/resource/instance/{server}/history").body
    assert PROJECTS["other"] not in {revision["created_by_project_id"] for revision in history}
