"""Resources: their types, attributes, history, and who sees them."""

from __future__ import annotations

import subprocess
import sys
from typing import Any

from core.sql import rows
from meterd import tables
from meterd.metrics import quota
from tests.support.gnocchi_harness import GnocchiSite

VOLUME = {"display_name": "disk", "volume_type": "fast"}


def make(metric: GnocchiSite, name: str = "one", who: str = "ann", **more: Any) -> Any:
    reply = metric.ask("POST", "/resource/volume", {"id": name, **VOLUME, **more}, who=who)
    assert reply.status == 201, reply
    return reply.body


def names(reply: Any) -> list[str]:
    return sorted(one["original_resource_id"] for one in reply.body)


def test_a_text_becomes_the_same_id_for_the_same_user_only(metric: GnocchiSite) -> None:
    made = make(metric)
    assert metric.ask("GET", "/resource/volume/one").body["id"] == made["id"]
    assert make(metric, who="bob")["id"] != made["id"]


def test_a_change_keeps_what_was(metric: GnocchiSite) -> None:
    make(metric)
    metric.ask("PATCH", "/resource/volume/one", {"volume_type": "slow"})
    metric.ask("PATCH", "/resource/volume/one", {"volume_type": "slow"})
    history = metric.ask("GET", "/resource/volume/one/history").body
    assert [one["volume_type"] for one in history] == ["fast", "slow"]
    assert history[0]["revision_end"] == history[1]["revision_start"]


def test_others_see_a_resource_only_if_it_is_of_their_project(metric: GnocchiSite) -> None:
    make(metric, "for-bob", who="root", project_id="of-bob")
    make(metric, "for-nobody")
    assert names(metric.ask("GET", "/resource/volume", who="bob")) == ["for-bob"]
    assert names(metric.ask("GET", "/resource/volume", who="root")) == ["for-bob", "for-nobody"]
    found = metric.ask("POST", "/search/resource/generic", {}, who="bob")
    assert names(found) == ["for-bob"]


def test_an_owner_may_read_but_not_change(metric: GnocchiSite) -> None:
    path = f"/resource/volume/{make(metric, who='root', project_id='of-bob')['id']}"
    assert metric.ask("GET", path, who="bob").status == 200
    assert metric.ask("PATCH", path, {"display_name": "x"}, who="bob").status == 403
    assert metric.ask("DELETE", path, who="bob").status == 403
    assert metric.ask("GET", path, who="eve").status == 403


def test_a_bulk_removal_takes_only_what_is_the_callers(metric: GnocchiSite) -> None:
    make(metric, "mine")
    make(metric, "measured", who="root", project_id="of-ann")
    query = {"like": {"display_name": "di%"}}
    assert metric.ask("DELETE", "/resource/volume", query, who="bob").body == {"deleted": 0}
    assert metric.ask("DELETE", "/resource/volume", query).body == {"deleted": 1}
    assert names(metric.ask("GET", "/resource/volume")) == ["measured"]


def test_nobody_says_that_something_is_of_anothers_project(metric: GnocchiSite) -> None:
    make(metric)
    theirs = {"project_id": "of-bob"}
    assert metric.ask("POST", "/resource/volume", {"id": "x", **theirs}).status == 403
    assert metric.ask("PATCH", "/resource/volume/one", theirs).status == 403
    assert metric.ask("PATCH", "/resource/volume/one", {"project_id": "of-ann"}).status == 200


def test_a_query_of_nothing_removes_nothing(metric: GnocchiSite) -> None:
    make(metric)
    assert metric.ask("DELETE", "/resource/volume").status == 400
    assert metric.ask("DELETE", "/resource/volume", {}).status == 400
    assert len(metric.ask("GET", "/resource/volume").body) == 1


def test_a_condition_holds_only_for_the_version_that_was_read(metric: GnocchiSite) -> None:
    make(metric)
    tag = metric.ask("GET", "/resource/volume/one").headers["etag"]
    change = {"display_name": "x"}
    assert metric.ask("GET", "/resource/volume/one", if_none_match=tag).status == 304
    assert metric.ask("PATCH", "/resource/volume/one", change, if_match=tag).status == 200
    assert metric.ask("PATCH", "/resource/volume/one", change, if_match=tag).status == 412


def test_attributes_can_be_searched_for_by_their_type(metric: GnocchiSite) -> None:
    kind = {
        "size": {"type": "number", "required": False},
        "on": {"type": "bool", "required": False},
        "since": {"type": "datetime", "required": False},
    }
    metric.ask("POST", "/resource_type", {"name": "box", "attributes": kind}, who="root")
    for name, size in (("a", 9), ("b", 10.5), ("c", None)):
        more = {} if size is None else {"size": size, "on": size > 10, "since": "2020-01-01"}
        metric.ask("POST", "/resource/box", {"id": name, **more})

    def found(query: Any) -> list[str]:
        return names(metric.ask("POST", "/search/resource/box", query))

    assert found({">": {"size": 9}}) == ["b"]
    assert found({"=": {"on": False}}) == ["a"]
    assert found({"<=": {"since": "2020-01-01T00:00:00"}}) == ["a", "b"]
    assert found({"=": {"size": None}}) == ["c"]
    assert found({"!=": {"size": 9}}) == ["b", "c"]


def test_new_attributes_fill_what_is_there_and_forget_their_namesakes(metric: GnocchiSite) -> None:
    make(metric)
    path, name = "/resource_type/volume", "/attributes/volume_type"
    kind = "application/json-patch+json"
    spec = {"type": "string", "options": {"fill": "new"}}
    removed = [{"op": "remove", "path": name}]
    added = [{"op": "add", "path": name, "value": spec}]
    for change in (removed, added):
        assert metric.ask("PATCH", path, change, who="root", content_type=kind).status == 200
    assert metric.ask("GET", "/resource/volume/one").body["volume_type"] == "new"


def test_pages_go_through_rows_without_a_value(metric: GnocchiSite) -> None:
    for name, end in (("a", None), ("b", "2099-01-01"), ("c", None), ("d", "2098-01-01")):
        make(metric, name, ended_at=end)
    seen, marker = [], ""
    for _ in range(4):
        path = f"/resource/volume?limit=1&sort=ended_at:desc-nullslast{marker}"
        (one,) = metric.ask("GET", path).body
        seen.append(one["original_resource_id"])
        marker = f"&marker={one['id']}"
    assert seen[:2] == ["b", "d"]
    assert sorted(seen[2:]) == ["a", "c"]


def test_a_project_has_only_so_much(metric: GnocchiSite) -> None:
    make(metric)

    async def grow() -> None:
        async with metric.database.write() as db:
            (one,) = await rows.filter_by(db, tables.resource)
            more = [one | {"id": str(number)} for number in range(quota.ROWS_MAX)]
            await rows.insert_all(db, tables.resource, more)

    metric.run(grow())
    refused = metric.ask("PATCH", "/resource/volume/one", {"display_name": "x"})
    assert (refused.status, make(metric, who="bob")["type"]) == (413, "volume")


def test_whoever_answers_requests_carries_no_numpy() -> None:
    told = "import sys, meterd.metrics.app; print('numpy' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", told], capture_output=True, check=True, text=True)
    assert done.stdout == "False\n"


def test_yes_is_not_greater_than_no(metric: GnocchiSite) -> None:
    flagged = {"name": "flagged", "attributes": {"up": {"type": "bool", "required": False}}}
    assert metric.ask("POST", "/resource_type", flagged, who="root").status == 201
    for operator, expected in (("=", 200), ("!=", 200), ("<", 400), (">=", 400)):
        query = {operator: {"up": True}}
        assert metric.ask("POST", "/search/resource/flagged", query).status == expected


def test_a_marker_tells_nothing_of_what_is_somebody_elses(metric: GnocchiSite) -> None:
    """Its values would say where one's own list goes on."""
    policy = {"name": "hourly", "definition": [{"granularity": "1 hour", "points": 9}]}
    metric.ask("POST", "/archive_policy", policy, who="root")
    own = make(metric, metrics={"secret": {"archive_policy_name": "hourly"}})
    for path, marker in (("/resource/volume", own["id"]), ("/metric", own["metrics"]["secret"])):
        assert metric.ask("GET", f"{path}?marker={marker}").status == 200
        assert metric.ask("GET", f"{path}?marker={marker}", who="eve").status == 400
