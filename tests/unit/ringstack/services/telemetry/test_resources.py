"""Tests of metric resources: types, attributes, history and visibility."""

from __future__ import annotations

import subprocess
import sys
from typing import Any

from core.sql import rows
from ringstack.services.telemetry import tables
from ringstack.services.telemetry.metrics import quota
from tests.support.services.gnocchi_harness import GnocchiHarness

VOLUME = {"display_name": "disk", "volume_type": "fast"}


def create_volume_resource(
    metric: GnocchiHarness, name: str = "one", who: str = "ann", **more: Any
) -> Any:
    reply = metric.call_api("POST", "/resource/volume", {"id": name, **VOLUME, **more}, who=who)
    assert reply.status == 201, reply
    return reply.body


def resource_names(reply: Any) -> list[str]:
    return sorted(resource["original_resource_id"] for resource in reply.body)


def test_non_uuid_name_maps_to_a_different_id_for_each_user(metric: GnocchiHarness) -> None:
    created = create_volume_resource(metric)
    assert metric.call_api("GET", "/resource/volume/one").body["id"] == created["id"]
    assert create_volume_resource(metric, who="bob")["id"] != created["id"]


def test_update_keeps_the_previous_revision(metric: GnocchiHarness) -> None:
    create_volume_resource(metric)
    metric.call_api("PATCH", "/resource/volume/one", {"volume_type": "slow"})
    metric.call_api("PATCH", "/resource/volume/one", {"volume_type": "slow"})
    history = metric.call_api("GET", "/resource/volume/one/history").body
    assert [revision["volume_type"] for revision in history] == ["fast", "slow"]
    assert history[0]["revision_end"] == history[1]["revision_start"]


def test_resource_is_visible_only_to_its_project(metric: GnocchiHarness) -> None:
    create_volume_resource(metric, "for-bob", who="root", project_id="of-bob")
    create_volume_resource(metric, "for-nobody")
    assert resource_names(metric.call_api("GET", "/resource/volume", who="bob")) == ["for-bob"]
    assert resource_names(metric.call_api("GET", "/resource/volume", who="root")) == [
        "for-bob",
        "for-nobody",
    ]
    search_reply = metric.call_api("POST", "/search/resource/generic", {}, who="bob")
    assert resource_names(search_reply) == ["for-bob"]


def test_owning_project_may_read_but_not_modify(metric: GnocchiHarness) -> None:
    path = (
        f"/resource/volume/{create_volume_resource(metric, who='root', project_id='of-bob')['id']}"
    )
    assert metric.call_api("GET", path, who="bob").status == 200
    assert metric.call_api("PATCH", path, {"display_name": "x"}, who="bob").status == 403
    assert metric.call_api("DELETE", path, who="bob").status == 403
    assert metric.call_api("GET", path, who="eve").status == 403


def test_bulk_delete_removes_only_the_callers_resources(metric: GnocchiHarness) -> None:
    create_volume_resource(metric, "mine")
    create_volume_resource(metric, "measured", who="root", project_id="of-ann")
    query = {"like": {"display_name": "di%"}}
    assert metric.call_api("DELETE", "/resource/volume", query, who="bob").body == {"deleted": 0}
    assert metric.call_api("DELETE", "/resource/volume", query).body == {"deleted": 1}
    assert resource_names(metric.call_api("GET", "/resource/volume")) == ["measured"]


def test_resource_cannot_be_assigned_to_another_project(metric: GnocchiHarness) -> None:
    create_volume_resource(metric)
    other_project = {"project_id": "of-bob"}
    assert metric.call_api("POST", "/resource/volume", {"id": "x", **other_project}).status == 403
    assert metric.call_api("PATCH", "/resource/volume/one", other_project).status == 403
    assert metric.call_api("PATCH", "/resource/volume/one", {"project_id": "of-ann"}).status == 200


def test_empty_query_deletes_nothing(metric: GnocchiHarness) -> None:
    create_volume_resource(metric)
    assert metric.call_api("DELETE", "/resource/volume").status == 400
    assert metric.call_api("DELETE", "/resource/volume", {}).status == 400
    assert len(metric.call_api("GET", "/resource/volume").body) == 1


def test_etag_conditions_apply_to_the_version_that_was_read(metric: GnocchiHarness) -> None:
    create_volume_resource(metric)
    tag = metric.call_api("GET", "/resource/volume/one").headers["etag"]
    change = {"display_name": "x"}
    assert metric.call_api("GET", "/resource/volume/one", if_none_match=tag).status == 304
    assert metric.call_api("PATCH", "/resource/volume/one", change, if_match=tag).status == 200
    assert metric.call_api("PATCH", "/resource/volume/one", change, if_match=tag).status == 412


def test_attributes_are_searched_according_to_their_type(metric: GnocchiHarness) -> None:
    kind = {
        "size": {"type": "number", "required": False},
        "on": {"type": "bool", "required": False},
        "since": {"type": "datetime", "required": False},
    }
    metric.call_api("POST", "/resource_type", {"name": "box", "attributes": kind}, who="root")
    for name, size in (("a", 9), ("b", 10.5), ("c", None)):
        more = {} if size is None else {"size": size, "on": size > 10, "since": "2020-01-01"}
        metric.call_api("POST", "/resource/box", {"id": name, **more})

    def search(query: Any) -> list[str]:
        return resource_names(metric.call_api("POST", "/search/resource/box", query))

    assert search({">": {"size": 9}}) == ["b"]
    assert search({"=": {"on": False}}) == ["a"]
    assert search({"<=": {"since": "2020-01-01T00:00:00"}}) == ["a", "b"]
    assert search({"=": {"size": None}}) == ["c"]
    assert search({"!=": {"size": 9}}) == ["b", "c"]


def test_re_added_attribute_gets_its_fill_value_not_the_old_one(metric: GnocchiHarness) -> None:
    create_volume_resource(metric)
    path, name = "/resource_type/volume", "/attributes/volume_type"
    kind = "application/json-patch+json"
    spec = {"type": "string", "options": {"fill": "new"}}
    removed = [{"op": "remove", "path": name}]
    added = [{"op": "add", "path": name, "value": spec}]
    for change in (removed, added):
        assert metric.call_api("PATCH", path, change, who="root", content_type=kind).status == 200
    assert metric.call_api("GET", "/resource/volume/one").body["volume_type"] == "new"


def test_pagination_includes_rows_with_null_sort_values(metric: GnocchiHarness) -> None:
    for name, end in (("a", None), ("b", "2099-01-01"), ("c", None), ("d", "2098-01-01")):
        create_volume_resource(metric, name, ended_at=end)
    listed, marker = [], ""
    for _ in range(4):
        path = f"/resource/volume?limit=1&sort=ended_at:desc-nullslast{marker}"
        (resource,) = metric.call_api("GET", path).body
        listed.append(resource["original_resource_id"])
        marker = f"&marker={resource['id']}"
    assert listed[:2] == ["b", "d"]
    assert sorted(listed[2:]) == ["a", "c"]


def test_resource_rows_per_project_are_limited(metric: GnocchiHarness) -> None:
    create_volume_resource(metric)

    async def grow() -> None:
        async with metric.database.write() as db:
            (row,) = await rows.filter_by(db, tables.resource)
            more = [row | {"id": str(number)} for number in range(quota.ROWS_MAX)]
            await rows.insert_all(db, tables.resource, more)

    metric.run(grow())
    refused = metric.call_api("PATCH", "/resource/volume/one", {"display_name": "x"})
    assert (refused.status, create_volume_resource(metric, who="bob")["type"]) == (413, "volume")


def test_api_process_does_not_import_numpy() -> None:
    script = "import sys, ringstack.services.telemetry.app; print('numpy' in sys.modules)"
    result = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, check=True, text=True
    )
    assert result.stdout == "False\n"


def test_booleans_cannot_be_compared_by_order(metric: GnocchiHarness) -> None:
    flagged = {"name": "flagged", "attributes": {"up": {"type": "bool", "required": False}}}
    assert metric.call_api("POST", "/resource_type", flagged, who="root").status == 201
    for operator, expected in (("=", 200), ("!=", 200), ("<", 400), (">=", 400)):
        query = {operator: {"up": True}}
        assert metric.call_api("POST", "/search/resource/flagged", query).status == expected


def test_marker_of_another_project_is_rejected(metric: GnocchiHarness) -> None:
    """The position in the caller's list would reveal the marker's values."""
    policy = {"name": "hourly", "definition": [{"granularity": "1 hour", "points": 9}]}
    metric.call_api("POST", "/archive_policy", policy, who="root")
    resource = create_volume_resource(metric, metrics={"secret": {"archive_policy_name": "hourly"}})
    for path, marker in (
        ("/resource/volume", resource["id"]),
        ("/metric", resource["metrics"]["secret"]),
    ):
        assert metric.call_api("GET", f"{path}?marker={marker}").status == 200
        assert metric.call_api("GET", f"{path}?marker={marker}", who="eve").status == 400
