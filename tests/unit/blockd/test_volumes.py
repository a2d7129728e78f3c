"""Tests of creating, listing, updating and deleting volumes."""

from __future__ import annotations

import pytest

from core.timestamps import format_naive
from tests.support.services.block_harness import PROJECTS, BlockStorageHarness

GIB = 1 << 30


def test_volume_create_show_and_delete(harness: BlockStorageHarness) -> None:
    """The volume goes from creating to available, then from deleting to gone."""
    harness.settles = False
    reply = harness.call("POST", "/volumes", {"volume": {"size": 2, "name": " one "}})
    assert reply.status == 202
    assert reply.body["volume"]["status"] == "creating"
    assert reply.headers["openstack-api-version"] == "volume 3.71"
    volume_id = reply.body["volume"]["id"]
    harness.run_until_idle()
    volume_body = harness.call("GET", f"/volumes/{volume_id}").body["volume"]
    assert volume_body["status"] == "available"
    assert volume_body["name"] == "one"
    assert harness.run(harness.volumes.describe(volume_id)).size == 2 * GIB
    assert harness.call("DELETE", f"/volumes/{volume_id}").status == 202
    assert harness.status("volume", volume_id) == "deleting"
    harness.run_until_idle()
    assert harness.status("volume", volume_id) == "gone"


def test_clones_have_the_contents_of_their_source(harness: BlockStorageHarness) -> None:
    """A clone of a snapshot or volume has the source's data at that time."""
    first = harness.create("volume", size=1)
    harness.write(first["id"], 0, b"before" * 1000)
    pin = harness.create("snapshot", volume_id=first["id"])
    harness.write(first["id"], 0, b"after!" * 1000)
    old = harness.create("volume", snapshot_id=pin["id"])
    new = harness.create("volume", source_volid=first["id"], size=3)
    assert harness.read(old["id"], 0, 6) == b"before"
    assert harness.read(new["id"], 0, 6) == b"after!"
    assert (old["size"], new["size"]) == (1, 3)
    assert old["snapshot_id"] == pin["id"]
    assert new["source_volid"] == first["id"]
    # The temporary snapshot used for the clone has been removed.
    assert [
        snapshot.id for snapshot in harness.run(harness.volumes.describe(first["id"])).snapshots
    ] == [pin["id"]]


def test_point_in_time_clone(harness: BlockStorageHarness) -> None:
    """The time comes from the metadata, and must be within the source's retention."""
    type_spec = {"name": "looked back", "extra_specs": {"ringstack:retention_s": "3600"}}
    harness.call("POST", "/types", {"volume_type": type_spec}, who="admin")
    first = harness.create("volume", size=1, volume_type="looked back")
    harness.write(first["id"], 0, b"before" * 1000)
    then = format_naive(harness.env.wall_us())
    harness.env.advance(60)
    harness.write(first["id"], 0, b"after!" * 1000)
    old = harness.create("volume", source_volid=first["id"], metadata={"ringstack:at": then})
    harness.call("POST", f"/volumes/{first['id']}/action", {"os-extend": {"new_size": 2}})
    harness.run_until_idle()
    limits = [
        harness.run(harness.volumes.describe(v["id"])).history_limit_bytes for v in (first, old)
    ]
    assert limits == [20 << 30, 10 << 30]
    assert harness.read(old["id"], 0, 6) == b"before"
    assert old["metadata"] == {"ringstack:at": then}
    cloned_at = format_naive(harness.env.wall_us())
    harness.env.advance(60)
    harness.write(old["id"], 0, b"branch" * 1000)
    older = harness.create("volume", source_volid=old["id"], metadata={"ringstack:at": cloned_at})
    assert harness.read(older["id"], 0, 6) == b"before"
    too_early = {"source_volid": old["id"], "metadata": {"ringstack:at": then}}
    assert harness.call("POST", "/volumes", {"volume": too_early}).status == 400
    harness.env.advance(3600)
    for at in (then, "yesterday", format_naive(harness.env.wall_us() + 60_000_000)):
        attributes = {"source_volid": first["id"], "metadata": {"ringstack:at": at}}
        assert harness.call("POST", "/volumes", {"volume": attributes}).status == 400


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"size": 0},
        {"size": -1},
        {"size": "many"},
        {"size": 1.5},
        {"size": True},
        {"size": 16 * 1024 + 1},
        {"size": 10**30},
        {"size": 1, "name": "x" * 256},
        {"size": 1, "name": 7},
        {"size": 1, "metadata": {"a": 1}},
        {"size": 1, "metadata": {"": "a"}},
        {"size": 1, "metadata": {"a": "x" * 256}},
        {"size": 1, "availability_zone": "mars"},
        {"size": 1, "snapshot_id": "no-uuid"},
        {"size": 1, "multiattach": True},
        {"size": 1, "status": "available"},
        {"size": 1, "snapshot_id": "a" * 32, "source_volid": "b" * 32},
        {"size": 1, "group_id": "x\0y"},
    ],
)
def test_invalid_volume_request_returns_400(harness: BlockStorageHarness, fields: object) -> None:
    """The error is in Cinder's format, and no volume is created."""
    reply = harness.call("POST", "/volumes", {"volume": fields})
    assert reply.status == 400, reply
    assert reply.body["badRequest"]["code"] == 400
    assert harness.call("GET", "/volumes").body["volumes"] == []


@pytest.mark.parametrize("name", ["volume_type", "snapshot_id", "source_volid"])
def test_unknown_source_or_type_returns_404(harness: BlockStorageHarness, name: str) -> None:
    value = "00000000-0000-4000-8000-000000000000"
    assert harness.call("POST", "/volumes", {"volume": {"size": 1, name: value}}).status == 404


def test_other_projects_volumes_return_404(harness: BlockStorageHarness) -> None:
    """No operation can reach them, but an administrator can see them."""
    volume_id = harness.create("volume", size=1)["id"]
    path = f"/volumes/{volume_id}"
    assert harness.call("GET", path, who="other").status == 404
    assert harness.call("PUT", path, {"volume": {"name": "mine"}}, who="other").status == 404
    assert harness.call("DELETE", path, who="other").status == 404
    clone_request = {"volume": {"size": 1, "source_volid": volume_id}}
    assert harness.call("POST", "/volumes", clone_request, who="other").status == 404
    snapshot = {"snapshot": {"volume_id": volume_id}}
    assert harness.call("POST", "/snapshots", snapshot, who="other").status == 404
    reserve = {"attachment": {"volume_uuid": volume_id}}
    assert harness.call("POST", "/attachments", reserve, who="other").status == 404
    assert harness.call("POST", f"{path}/action", {"os-reserve": None}, who="other").status == 404
    assert harness.admin("GET", path).status == 200
    assert harness.call("GET", "/volumes?all_tenants=1", who="other").body["volumes"] == []
    assert len(harness.admin("GET", "/volumes?all_tenants=1").body["volumes"]) == 1


def test_reader_role_cannot_modify_volumes(harness: BlockStorageHarness) -> None:
    volume_id = harness.create("volume", size=1)["id"]
    assert harness.call("GET", f"/volumes/{volume_id}", who="demo:reader").status == 200
    assert harness.call("GET", "/volumes/detail", who="demo:reader").status == 200
    for method, path, body in (
        ("POST", "/volumes", {"volume": {"size": 1}}),
        ("PUT", f"/volumes/{volume_id}", {"volume": {"name": "x"}}),
        ("DELETE", f"/volumes/{volume_id}", None),
        ("POST", f"/volumes/{volume_id}/action", {"os-extend": {"new_size": 2}}),
        ("POST", "/snapshots", {"snapshot": {"volume_id": volume_id}}),
    ):
        assert harness.call(method, path, body, who="demo:reader").status == 403, path


def test_project_id_in_path_must_match_the_token(harness: BlockStorageHarness) -> None:
    volume_id = harness.create("volume", size=1)["id"]
    assert harness.call("GET", f"/{PROJECTS['demo']}/volumes/{volume_id}").status == 200
    assert harness.call("GET", f"/{PROJECTS['other']}/volumes/{volume_id}").status == 400


def test_volume_list_is_sorted_filtered_and_paginated(harness: BlockStorageHarness) -> None:
    """This covers sort keys, exact and partial filters, markers, offsets and counts."""
    for name, size in (("b", 1), ("a", 2), ("c", 1)):
        harness.create("volume", name=name, size=size, metadata={"key": name})

    def names(query: str) -> list[str]:
        reply = harness.call("GET", f"/volumes?{query}")
        assert reply.status == 200, reply
        return [row["name"] for row in reply.body["volumes"]]

    assert names("sort=name:asc") == ["a", "b", "c"]
    assert names("sort=size:desc,name:desc") == ["a", "c", "b"]
    assert names("sort_key=name&sort_dir=desc") == ["c", "b", "a"]
    assert names("name=a") == ["a"]
    assert names("name~=a") == ["a"]
    assert names("size=1&sort=name:asc") == ["b", "c"]
    assert names("metadata=%7B%27key%27%3A%27c%27%7D") == ["c"]
    assert names("status=error") == []
    first = harness.call("GET", "/volumes?sort=name:asc&limit=2&with_count=true").body
    assert [row["name"] for row in first["volumes"]] == ["a", "b"]
    assert first["count"] == 3
    next_page = first["volumes_links"][0]["href"].partition("/volume/v3")[2]
    assert [row["name"] for row in harness.call("GET", next_page).body["volumes"]] == ["c"]
    assert names("sort=name:asc&offset=1&limit=1") == ["b"]


@pytest.mark.parametrize(
    ("query", "status"),
    [
        ("limit=-1", 400),
        ("limit=x", 400),
        ("offset=x", 400),
        ("sort=color:asc", 400),
        ("sort=name:up", 400),
        ("marker=none", 404),
        ("metadata=x", 400),
        ("created_at=gt:soon", 400),
        ("bootable=perhaps", 400),
    ],
)
def test_invalid_list_query_is_rejected(
    harness: BlockStorageHarness, query: str, status: int
) -> None:
    assert harness.call("GET", f"/volumes/detail?{query}").status == status


def test_extend_only_grows_a_volume(harness: BlockStorageHarness) -> None:
    """Both detached and attached volumes can be extended, within the quota."""
    row = harness.create("volume", size=2)
    action = f"/volumes/{row['id']}/action"
    for size in (2, 1, 0, "x"):
        assert harness.call("POST", action, {"os-extend": {"new_size": size}}).status == 400
    assert harness.call("POST", action, {"os-extend": {"new_size": 3}}).status == 202
    assert harness.run(harness.volumes.describe(row["id"])).size == 3 * GIB
    assert harness.call("POST", action, {"os-extend": {"new_size": 2000}}).status == 413
    attach_args = {"instance_uuid": row["id"], "mountpoint": "/dev/vdb"}
    assert harness.call("POST", action, {"os-attach": attach_args}).status == 202
    extend = {"os-extend": {"new_size": 4}}
    assert harness.call("POST", action, extend, version="3.41").status == 400
    assert harness.call("POST", action, extend).status == 202
    volume_body = harness.call("GET", f"/volumes/{row['id']}").body["volume"]
    assert (volume_body["size"], volume_body["status"]) == (4, "in-use")


def test_revert_requires_the_latest_snapshot(harness: BlockStorageHarness) -> None:
    """The volume gets the snapshot's data, and both become available again."""
    row = harness.create("volume", size=1)
    harness.write(row["id"], 0, b"one")
    old = harness.create("snapshot", volume_id=row["id"])
    harness.write(row["id"], 0, b"two")
    new = harness.create("snapshot", volume_id=row["id"])
    harness.write(row["id"], 0, b"six")
    action = f"/volumes/{row['id']}/action"
    assert harness.call("POST", action, {"revert": {"snapshot_id": old["id"]}}).status == 400
    assert harness.call("POST", action, {"revert": {"snapshot_id": new["id"]}}).status == 202
    assert harness.read(row["id"], 0, 3) == b"two"
    assert harness.status("volume", row["id"]) == "available"
    assert harness.status("snapshot", new["id"]) == "available"


def test_delete_with_snapshots_requires_cascade(harness: BlockStorageHarness) -> None:
    """With cascade, the snapshots are deleted too, but their clones keep their data."""
    row = harness.create("volume", size=1)
    harness.write(row["id"], 0, b"kept")
    snapshot = harness.create("snapshot", volume_id=row["id"])
    clone = harness.create("volume", snapshot_id=snapshot["id"])
    assert harness.call("DELETE", f"/volumes/{row['id']}").status == 400
    assert harness.call("DELETE", f"/volumes/{row['id']}?cascade=true").status == 202
    assert harness.status("volume", row["id"]) == "gone"
    assert harness.status("snapshot", snapshot["id"]) == "gone"
    assert harness.read(clone["id"], 0, 4) == b"kept"


@pytest.mark.parametrize(
    "body",
    [
        {},
        {"os-extend": {"new_size": 2}, "os-reserve": None},
        {"os-fly": {}},
        {"os-extend": None},
        {"os-extend": {}},
        {"os-reset_status": {"status": "shiny"}},
        {"os-volume_upload_image": {"image_name": ""}},
        {"os-set_bootable": {"bootable": "perhaps"}},
        {"os-retype": {}},
    ],
)
def test_invalid_action_returns_400(harness: BlockStorageHarness, body: object) -> None:
    row = harness.create("volume", size=1)
    assert harness.admin("POST", f"/volumes/{row['id']}/action", body).status == 400


def test_flags_status_and_metadata_can_be_set(harness: BlockStorageHarness) -> None:
    """Only an administrator can reset the status."""
    row = harness.create("volume", size=1, metadata={"a": "1"})
    path, action = f"/volumes/{row['id']}", f"/volumes/{row['id']}/action"
    assert harness.call("POST", action, {"os-set_bootable": {"bootable": "True"}}).status == 200
    readonly = {"os-update_readonly_flag": {"readonly": True}}
    assert harness.call("POST", action, readonly).status == 202
    volume_body = harness.call("GET", path).body["volume"]
    assert (volume_body["bootable"], volume_body["metadata"]["readonly"]) == ("true", "True")
    assert harness.call("POST", action, {"os-reset_status": {"status": "error"}}).status == 403
    assert harness.admin("POST", action, {"os-reset_status": {"status": "error"}}).status == 202
    assert harness.status("volume", row["id"]) == "error"
    added = harness.call("POST", f"{path}/metadata", {"metadata": {"b": "2"}}).body["metadata"]
    assert added == {"a": "1", "b": "2"}
    assert harness.call("PUT", f"{path}/metadata/b", {"meta": {"c": "3"}}).status == 400
    assert harness.call("DELETE", f"{path}/metadata/b").status == 200
    assert harness.call("GET", f"{path}/metadata/b").status == 404
    image_metadata_action = {"os-set_image_metadata": {"metadata": {"os": "minix"}}}
    assert harness.call("POST", action, image_metadata_action).body["metadata"] == {"os": "minix"}
    assert harness.call("POST", action, {"os-unset_image_metadata": {"key": "cpu"}}).status == 404


def test_summary_reports_count_size_and_metadata(harness: BlockStorageHarness) -> None:
    """Metadata is included from microversion 3.36."""
    harness.create("volume", size=1, metadata={"k": "v"})
    harness.create("volume", size=2)
    body = harness.call("GET", "/volumes/summary").body["volume-summary"]
    assert body == {"total_size": 3, "total_count": 2, "metadata": {"k": ["v"]}}
    assert (
        "metadata"
        not in harness.call("GET", "/volumes/summary", version="3.12").body["volume-summary"]
    )
    assert harness.call("GET", "/volumes/summary", version="3.11").status == 404


def test_all_tenants_without_a_value_lists_all_projects(harness: BlockStorageHarness) -> None:
    volume_id = harness.create("volume", size=1)["id"]
    for query, expected in (
        ("all_tenants", True),
        ("all_projects", True),
        ("all_tenants=0", False),
    ):
        listed = harness.admin("GET", f"/volumes?{query}").body["volumes"]
        assert (volume_id in {volume["id"] for volume in listed}) == expected
    assert harness.call("GET", "/volumes?all_tenants", who="other").body["volumes"] == []
