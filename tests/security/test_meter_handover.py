"""After a resource changes project, each project sees only its period of ownership."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from ringstack.services.telemetry.collection.pollsters import Pollsters
from ringstack.services.telemetry.collection.resource_registry import (
    MeteredResource,
    ResourceRegistry,
    ResourceSample,
)
from tests.support.services.compute_harness import PROJECTS
from tests.support.services.telemetry_harness import TelemetryHarness

SUM = "(aggregate max (metric volume.size mean))"


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[TelemetryHarness]:
    with contextlib.closing(TelemetryHarness(tmp_path)) as harness:
        yield harness


def call_volume_api(
    harness: TelemetryHarness, caller: str, path: str, body: Any, method: str = "POST"
) -> Any:
    reply = harness.call(method, path, body, who=caller, prefix=f"/volume/v3/{PROJECTS[caller]}")
    assert reply.status < 300, reply
    harness.run_until_idle()
    return reply.body


def poll_meters(harness: TelemetryHarness) -> None:
    harness.env.advance(600)
    harness.run(Pollsters(harness.meterd).poll())


def visible_data(harness: TelemetryHarness, caller: str) -> dict[str, set[Any]]:
    """Return the volume sizes and names that a caller sees through each API."""
    query = "/api/v1/query?query=ceilometer_volume_size[1d]"
    series = harness.call("GET", query, prefix="/prometheus", who=caller).body["data"]["result"]
    results = {"promql": {float(value) for item in series for _, value in item["values"]}}
    body = {"resource_type": "volume", "search": {}, "operations": SUM}
    for api_name, more in (("now", ""), ("history", "&use_history=true")):
        path = f"/v1/aggregates?granularity=60&groupby=type{more}"
        groups = harness.metric("POST", path, body, who=caller).body
        rows = [row for group in groups for row in group["measures"]["measures"]["aggregated"]]
        results[api_name] = {value for _, _, value in rows}
    resources = harness.metric("GET", "/v1/resource/volume?history=true", who=caller).body
    results["measures"] = {
        value
        for resource in resources
        for value in harness.measures(f"volume/{resource['id']}/metric/volume.size", caller)
    }
    paths = [f"/v1/resource/volume/{resource['id']}/history" for resource in resources]
    results["names"] = {
        revision["display_name"]
        for path in paths
        for revision in harness.metric("GET", path, who=caller).body
    }
    return results


def test_transferred_volume_history_stays_with_former_owner(harness: TelemetryHarness) -> None:
    created = call_volume_api(
        harness, "demo", "/volumes", {"volume": {"size": 1, "name": "secret"}}
    )
    name = created["volume"]["id"]
    poll_meters(harness)
    call_volume_api(harness, "demo", f"/volumes/{name}", {"volume": {"name": "sold"}}, "PUT")
    transfer = call_volume_api(
        harness, "demo", "/os-volume-transfer", {"transfer": {"volume_id": name}}
    )
    accept = {"accept": {"auth_key": transfer["transfer"]["auth_key"]}}
    call_volume_api(
        harness, "other", f"/os-volume-transfer/{transfer['transfer']['id']}/accept", accept
    )
    call_volume_api(harness, "other", f"/volumes/{name}/action", {"os-extend": {"new_size": 2}})
    poll_meters(harness)
    poll_meters(harness)
    api_names = ("promql", "now", "history", "measures")
    assert visible_data(harness, "demo") == {
        **{api_name: {1} for api_name in api_names},
        "names": {"secret"},
    }
    assert visible_data(harness, "other") == {
        **{api_name: {2} for api_name in api_names},
        "names": {"sold"},
    }
    (past,) = harness.metric("GET", "/v1/resource/volume").body
    assert past["original_resource_id"] == name
    assert past["ended_at"] is not None
    assert harness.metric("GET", f"/v1/resource/volume/{name}").status == 403


def test_owner_of_cloud_resource_cannot_be_changed_via_metric_api(
    harness: TelemetryHarness,
) -> None:
    name = call_volume_api(harness, "demo", "/volumes", {"volume": {"size": 1}})["volume"]["id"]
    poll_meters(harness)
    update = {"project_id": PROJECTS["other"]}
    assert harness.metric("PATCH", f"/v1/resource/volume/{name}", update, who="admin").status == 409


def test_reassigned_resource_hides_new_measures_and_old_history(
    harness: TelemetryHarness,
) -> None:
    """An administrator creates a resource and then assigns it to another project."""
    metrics = {"volume.size": {"archive_policy_name": "high"}}
    new = {"id": "lent", "project_id": PROJECTS["demo"], "metrics": metrics}
    created = harness.metric("POST", "/v1/resource/volume", new, who="admin").body
    path = f"/v1/resource/volume/{created['id']}"
    harness.env.advance(1)
    assert (
        harness.metric("PATCH", path, {"project_id": PROJECTS["other"]}, who="admin").status == 200
    )
    measures = [{"timestamp": harness.meterd.now_us() / 1e6, "value": 7}]
    harness.metric("POST", f"{path}/metric/volume.size/measures", measures, who="admin")
    body = {"resource_type": "volume", "search": {}, "operations": SUM}
    assert harness.metric("POST", "/v1/aggregates?groupby=id&use_history=true", body).status == 404
    for caller, count in (("other", 1), ("admin", 2)):
        assert len(harness.metric("GET", f"{path}/history", who=caller).body) == count


def test_image_with_id_of_foreign_volume_does_not_hijack_metrics(harness: TelemetryHarness) -> None:
    name = call_volume_api(harness, "demo", "/volumes", {"volume": {"size": 1}})["volume"]["id"]
    poll_meters(harness)
    formats = {"name": "", "container_format": "bare", "disk_format": "raw"}
    image = MeteredResource("image", name, PROJECTS["other"], None, 1, formats)
    registry = ResourceRegistry(harness.meterd)
    harness.run(registry.write([ResourceSample(image, harness.meterd.now_us(), {"image.size": 5})]))
    assert harness.metric("GET", "/v1/resource/generic", who="other").body == []
    assert harness.measures(f"volume/{name}/metric/volume.size") == [1]


def create_foreign_image(harness: TelemetryHarness, name: str) -> None:
    """Create an image with this ID in another project."""
    image = {"id": name, "disk_format": "raw", "container_format": "bare"}
    call = partial(harness.call, who="other", prefix="/image/v2")
    assert call("POST", "/images", image).status == 201
    sent = call(
        "PUT", f"/images/{name}/file", raw=b"1" * 4096, content_type="application/octet-stream"
    )
    assert sent.status == 204


def test_image_with_id_of_custom_resource_does_not_hijack_it(harness: TelemetryHarness) -> None:
    """The resource keeps its metrics."""
    body = {"id": "shop", "metrics": {"orders": {"archive_policy_name": "high"}}}
    created = harness.metric("POST", "/v1/resource/generic", body).body
    create_foreign_image(harness, created["id"])
    poll_meters(harness)
    assert harness.metric("GET", f"/v1/resource/generic/{created['id']}").body == created


def test_image_with_id_of_deleted_volume_does_not_hijack_it(harness: TelemetryHarness) -> None:
    """The volume's resource has ended, and its history stays with its owner."""
    name = call_volume_api(harness, "demo", "/volumes", {"volume": {"size": 1}})["volume"]["id"]
    poll_meters(harness)
    create_foreign_image(harness, name)
    call_volume_api(harness, "demo", f"/volumes/{name}", None, "DELETE")
    for _ in range(2):
        poll_meters(harness)
    assert harness.metric("GET", f"/v1/resource/volume/{name}").body["ended_at"]
    assert harness.measures(f"volume/{name}/metric/volume.size") == [1]
