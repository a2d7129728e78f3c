"""Tests of which telemetry data is kept or deleted when a project is deleted."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from authd.resource import domains, projects
from core.sql import rows
from ringstack.services.telemetry import tables
from ringstack.services.telemetry.alarms.evaluator import Evaluator
from tests.support.services.alarm_definitions import event_alarm, metric_alarm
from tests.support.services.compute_harness import PROJECTS
from tests.support.services.telemetry_harness import TelemetryHarness
from tests.unit.ringstack.services.telemetry.measurements import (
    OTHER_RESOURCE,
    RESOURCE,
    create_measured_resource,
    remote_write_samples,
)

DEMO = PROJECTS["demo"]


@pytest.fixture
def private_harness(tmp_path: Path) -> Iterator[TelemetryHarness]:
    with contextlib.closing(TelemetryHarness(tmp_path)) as harness:
        harness.add_projects()
        policy = {"name": "load", "definition": [{"granularity": 60, "points": 60}]}
        assert harness.metric("POST", "/v1/archive_policy", policy, who="admin").status == 201
        yield harness


def delete_project(harness: TelemetryHarness, *, with_domain: bool = False) -> None:
    """Delete the demo project as the Identity API does."""

    async def work() -> None:
        async with harness.database.write() as db:
            if with_domain:
                await domains.delete(db, {"id": "of demo", "enabled": False}, 0)
            else:
                await projects.delete(db, await projects.get(db, DEMO), 0)

    harness.run(work())


def stored_counts(harness: TelemetryHarness) -> dict[str, int]:
    """Return the row count of each table and the number of metrics with points."""

    async def work() -> dict[str, int]:
        async with harness.database.read() as db:
            row_counts = {
                name: await rows.count(db, table) for name, table in tables.metadata.tables.items()
            }
        return row_counts | {"points": len(await harness.meterd.measures.metric_ids())}

    return harness.run(work())


@pytest.mark.parametrize("with_domain", [False, True])
def test_alarms_are_disabled_when_their_project_is_deleted(
    private_harness: TelemetryHarness, *, with_domain: bool
) -> None:
    """This happens before any cleanup, and other projects' alarms are unaffected."""
    private_harness.create_alarm(metric_alarm())
    private_harness.create_alarm(metric_alarm(), who="other")
    delete_project(private_harness, with_domain=with_domain)
    assert private_harness.run(Evaluator(private_harness.meterd).evaluate_due()) == 1


def test_cleanup_deletes_only_data_created_by_the_project(
    private_harness: TelemetryHarness,
) -> None:
    """Usage records, the cloud's measurements and other projects' data remain."""
    private_harness.boot()
    for host in private_harness.agents:
        private_harness.measure(host, after_s=1)
    private_harness.create_alarm(event_alarm(), who="other")
    assert remote_write_samples(private_harness, {"__name__": "load"}, 1, who="other").status < 300
    resource_body = {"id": OTHER_RESOURCE, "metrics": {"load": {"archive_policy_name": "load"}}}
    assert (
        private_harness.metric("POST", "/v1/resource/generic", resource_body, who="other").status
        == 201
    )
    before = stored_counts(private_harness)
    assert min(before["meter_usage"], before["points"] - 1) > 0
    for number in range(12):
        private_harness.create_alarm(metric_alarm(name=str(number)))
    quota = {"project_id": DEMO, "quotas": [{"resource": "alarms", "limit": 20}]}
    assert private_harness.alarming("POST", "/v2/quotas", quota, who="admin").status == 201
    create_measured_resource(private_harness, RESOURCE, (1, 2))
    assert (
        private_harness.metric("POST", "/v1/metric", {"archive_policy_name": "load"}).status == 201
    )
    assert remote_write_samples(private_harness, {"__name__": "load"}, 1).status < 300
    delete_project(private_harness)
    private_harness.run(private_harness.notices.run_until_idle())
    assert stored_counts(private_harness) == before
