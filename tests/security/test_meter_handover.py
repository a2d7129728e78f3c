"""A thing that becomes another project's: each sees the time in which it was his, and no other."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from meterd.collection.pollsters import Pollsters
from meterd.collection.resource_registry import MeteredResource, ResourceRegistry, ResourceSample
from meterd.collection.settings import SettingsFile
from tests.support.compute_harness import PROJECTS
from tests.support.telemetry_harness import MeterSite

SUM = "(aggregate max (metric volume.size mean))"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[MeterSite]:
    with contextlib.closing(MeterSite(tmp_path)) as made:
        yield made


def volumes(site: MeterSite, who: str, path: str, body: Any, method: str = "POST") -> Any:
    reply = site.call(method, path, body, who=who, prefix=f"/volume/v3/{PROJECTS[who]}")
    assert reply.status < 300, reply
    site.settle()
    return reply.body


def look(site: MeterSite) -> None:
    site.env.advance(600)
    site.run(Pollsters(site.meterd).look())


def seen(site: MeterSite, who: str) -> dict[str, set[Any]]:
    """Sizes and names of volumes, by every door."""
    query = "/api/v1/query?query=ceilometer_volume_size[1d]"
    series = site.call("GET", query, prefix="/prometheus", who=who).body["data"]["result"]
    found = {"promql": {float(value) for one in series for _, value in one["values"]}}
    body = {"resource_type": "volume", "search": {}, "operations": SUM}
    for door, more in (("now", ""), ("history", "&use_history=true")):
        path = f"/v1/aggregates?granularity=60&groupby=type{more}"
        groups = site.metric("POST", path, body, who=who).body
        rows = [row for one in groups for row in one["measures"]["measures"]["aggregated"]]
        found[door] = {value for _, _, value in rows}
    every = site.metric("GET", "/v1/resource/volume?history=true", who=who).body
    found["measures"] = {
        value
        for one in every
        for value in site.measures(f"volume/{one['id']}/metric/volume.size", who)
    }
    paths = [f"/v1/resource/volume/{one['id']}/history" for one in every]
    found["names"] = {
        one["display_name"] for path in paths for one in site.metric("GET", path, who=who).body
    }
    return found


def test_a_transferred_volume_leaves_its_past_with_who_had_it(site: MeterSite) -> None:
    made = volumes(site, "demo", "/volumes", {"volume": {"size": 1, "name": "secret"}})
    name = made["volume"]["id"]
    look(site)
    volumes(site, "demo", f"/volumes/{name}", {"volume": {"name": "sold"}}, "PUT")
    offer = volumes(site, "demo", "/os-volume-transfer", {"transfer": {"volume_id": name}})
    accept = {"accept": {"auth_key": offer["transfer"]["auth_key"]}}
    volumes(site, "other", f"/os-volume-transfer/{offer['transfer']['id']}/accept", accept)
    volumes(site, "other", f"/volumes/{name}/action", {"os-extend": {"new_size": 2}})
    look(site)
    look(site)
    doors = ("promql", "now", "history", "measures")
    assert seen(site, "demo") == {**{door: {1} for door in doors}, "names": {"secret"}}
    assert seen(site, "other") == {**{door: {2} for door in doors}, "names": {"sold"}}
    (past,) = site.metric("GET", "/v1/resource/volume").body
    assert past["original_resource_id"] == name
    assert past["ended_at"] is not None
    assert site.metric("GET", f"/v1/resource/volume/{name}").status == 403


def test_the_cloud_alone_says_whose_its_things_are(site: MeterSite) -> None:
    name = volumes(site, "demo", "/volumes", {"volume": {"size": 1}})["volume"]["id"]
    look(site)
    theirs = {"project_id": PROJECTS["other"]}
    assert site.metric("PATCH", f"/v1/resource/volume/{name}", theirs, who="admin").status == 409


def test_who_had_a_resource_sees_no_measures_of_it_and_who_has_it_no_history_of_others(
    site: MeterSite,
) -> None:
    """Of one that an administrator has made, and gives to another project."""
    metrics = {"volume.size": {"archive_policy_name": "high"}}
    new = {"id": "lent", "project_id": PROJECTS["demo"], "metrics": metrics}
    made = site.metric("POST", "/v1/resource/volume", new, who="admin").body
    path = f"/v1/resource/volume/{made['id']}"
    site.env.advance(1)
    assert site.metric("PATCH", path, {"project_id": PROJECTS["other"]}, who="admin").status == 200
    measures = [{"timestamp": site.meterd.now_us() / 1e6, "value": 7}]
    site.metric("POST", f"{path}/metric/volume.size/measures", measures, who="admin")
    body = {"resource_type": "volume", "search": {}, "operations": SUM}
    assert site.metric("POST", "/v1/aggregates?groupby=id&use_history=true", body).status == 404
    for who, count in (("other", 1), ("admin", 2)):
        assert len(site.metric("GET", f"{path}/history", who=who).body) == count


def test_an_image_with_the_id_of_anothers_volume_takes_nothing_from_it(site: MeterSite) -> None:
    name = volumes(site, "demo", "/volumes", {"volume": {"size": 1}})["volume"]["id"]
    look(site)
    formats = {"name": "", "container_format": "bare", "disk_format": "raw"}
    image = MeteredResource("image", name, PROJECTS["other"], None, 1, formats)
    register = ResourceRegistry(site.meterd, SettingsFile(None))
    site.run(register.write([ResourceSample(image, site.meterd.now_us(), {"image.size": 5})]))
    assert site.metric("GET", "/v1/resource/generic", who="other").body == []
    assert site.measures(f"volume/{name}/metric/volume.size") == [1]


def give_image(site: MeterSite, name: str) -> None:
    """Another project has an image with this id."""
    image = {"id": name, "disk_format": "raw", "container_format": "bare"}
    call = partial(site.call, who="other", prefix="/image/v2")
    assert call("POST", "/images", image).status == 201
    sent = call(
        "PUT", f"/images/{name}/file", raw=b"1" * 4096, content_type="application/octet-stream"
    )
    assert sent.status == 204


def test_nor_from_a_resource_that_another_has_made(site: MeterSite) -> None:
    """It stays with its metrics."""
    given = {"id": "shop", "metrics": {"orders": {"archive_policy_name": "high"}}}
    made = site.metric("POST", "/v1/resource/generic", given).body
    give_image(site, made["id"])
    look(site)
    assert site.metric("GET", f"/v1/resource/generic/{made['id']}").body == made


def test_nor_from_a_volume_that_has_gone(site: MeterSite) -> None:
    """It has ended, and its past stays with who had it."""
    name = volumes(site, "demo", "/volumes", {"volume": {"size": 1}})["volume"]["id"]
    look(site)
    give_image(site, name)
    volumes(site, "demo", f"/volumes/{name}", None, "DELETE")
    for _ in range(2):
        look(site)
    assert site.metric("GET", f"/v1/resource/volume/{name}").body["ended_at"]
    assert site.measures(f"volume/{name}/metric/volume.size") == [1]
