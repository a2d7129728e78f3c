"""Tests of volume snapshots and group snapshots."""

from __future__ import annotations

from urllib.parse import quote

import pytest

from tests.support.services.block_harness import BlockStorageHarness
from tests.unit.blockd.volume_requests import create_group


def test_snapshot_create_update_and_delete(harness: BlockStorageHarness) -> None:
    """Details include the progress, and deletion removes the stored snapshot."""
    row = harness.create("volume", size=1)
    snapshot = harness.create("snapshot", volume_id=row["id"], name="first", metadata={"a": "b"})
    assert snapshot["status"] == "available"
    assert snapshot["os-extended-snapshot-attributes:progress"] == "100%"
    changed = harness.call("PUT", f"/snapshots/{snapshot['id']}", {"snapshot": {"name": "second"}})
    assert changed.body["snapshot"]["name"] == "second"
    assert (
        harness.call("GET", "/snapshots?name=second").body["snapshots"][0]["id"] == snapshot["id"]
    )
    assert harness.call("DELETE", f"/snapshots/{snapshot['id']}").status == 202
    assert harness.status("snapshot", snapshot["id"]) == "gone"
    assert harness.run(harness.volumes.describe(row["id"])).snapshots == ()


def test_attached_volume_is_flushed_before_snapshot(harness: BlockStorageHarness) -> None:
    """Before microversion 3.66 this needs `force`. A detached volume needs no daemon."""
    row = harness.create("volume", size=1)
    harness.create("snapshot", volume_id=row["id"])
    assert harness.exports.flushed == []
    attach_args = {"instance_uuid": row["id"], "mountpoint": "/dev/vdb"}
    harness.call("POST", f"/volumes/{row['id']}/action", {"os-attach": attach_args})
    body = {"snapshot": {"volume_id": row["id"]}}
    assert harness.call("POST", "/snapshots", body, version="3.65").status == 400
    assert harness.call("POST", "/snapshots", body).status == 202
    assert harness.exports.flushed == [row["id"]]


@pytest.mark.parametrize(
    ("fields", "status"),
    [
        ({}, 400),
        ({"volume_id": None}, 404),
        ({"volume_id": "none"}, 404),
        ({"volume_id": 7}, 400),
        ({"volume_id": "x", "size": 1}, 400),
    ],
)
def test_invalid_snapshot_request_is_rejected(
    harness: BlockStorageHarness, fields: object, status: int
) -> None:
    """An invalid body gives 400, and a missing volume gives 404."""
    assert harness.call("POST", "/snapshots", {"snapshot": fields}).status == status


def test_update_snapshot_status_validates_state_and_progress(harness: BlockStorageHarness) -> None:
    """The status can only be updated from `creating`, and progress must be valid."""
    row = harness.create("volume", size=1)
    snapshot = harness.create("snapshot", volume_id=row["id"])
    action = f"/snapshots/{snapshot['id']}/action"
    report = {"os-update_snapshot_status": {"status": "error"}}
    assert harness.call("POST", action, report).status == 400
    assert harness.admin("POST", action, {"os-reset_status": {"status": "creating"}}).status == 202
    invalid = {"os-update_snapshot_status": {"status": "available", "progress": "lots"}}
    assert harness.call("POST", action, invalid).status == 400
    valid = {"os-update_snapshot_status": {"status": "available", "progress": "80%"}}
    assert harness.call("POST", action, valid).status == 202
    assert (
        harness.call("GET", f"/snapshots/{snapshot['id']}").body["snapshot"]["status"]
        == "available"
    )


def test_unmanaged_volumes_and_snapshots_can_be_managed_again(harness: BlockStorageHarness) -> None:
    """Only administrators can manage them, by backend name, and the data is kept."""
    row = harness.create("volume", size=1, who="admin")
    harness.write(row["id"], 0, b"kept")
    snapshot = harness.create("snapshot", volume_id=row["id"], who="admin")
    assert (
        harness.admin("POST", f"/snapshots/{snapshot['id']}/action", {"os-unmanage": {}}).status
        == 202
    )
    body = {"volume_id": row["id"], "ref": {"source-name": f"snapshot-{snapshot['id']}"}}
    reply = harness.admin("POST", "/manageable_snapshots", {"snapshot": body})
    assert reply.status == 202
    managed_snapshot_id = reply.body["snapshot"]["id"]
    assert harness.admin("DELETE", f"/snapshots/{managed_snapshot_id}").status == 202
    assert harness.admin("POST", f"/volumes/{row['id']}/action", {"os-unmanage": {}}).status == 202
    assert harness.status("volume", row["id"]) == "gone"
    # The source name is either Cinder's backend name or the bare ID.
    manage_request = {
        "host": "node1@ringstack#ringstack",
        "ref": {"source-name": f"volume-{row['id']}"},
    }
    assert harness.call("POST", "/manageable_volumes", {"volume": manage_request}).status == 403
    unknown_source = {**manage_request, "ref": {"source-name": "somebody-elses"}}
    assert harness.admin("POST", "/manageable_volumes", {"volume": unknown_source}).status == 400
    reply = harness.admin("POST", "/manageable_volumes", {"volume": manage_request})
    assert reply.status == 202
    managed_id = reply.body["volume"]["id"]
    assert harness.status("volume", managed_id) == "available"
    harness.write(row["id"], 4, b"more")
    assert harness.read(row["id"], 0, 8) == b"keptmore"
    listed = harness.admin("GET", "/manageable_volumes?host=node1").body["manageable-volumes"]
    assert [entry["safe_to_manage"] for entry in listed] == [False]


def test_manageable_volumes_are_paginated(harness: BlockStorageHarness) -> None:
    """The list can be sorted, and the marker is the last reference returned."""
    sizes = {harness.create("volume", size=size)["id"]: size for size in (3, 1, 2)}

    def page(query: str) -> list[str]:
        path = f"/manageable_volumes?host=node1&{query}"
        entries = harness.admin("GET", path).body["manageable-volumes"]
        return [entry["reference"]["source-name"] for entry in entries]

    largest, middle, smallest = sorted(sizes, key=lambda name: -sizes[name])
    assert page("sort=size") == [largest, middle, smallest]
    assert page("sort=size:asc&limit=2") == [smallest, middle]
    marker = quote(str({"source-name": middle}))
    assert page(f"sort=size:asc&limit=2&marker={marker}") == [largest]
    for query in ("sort=colour", "marker=gone"):
        assert harness.admin("GET", f"/manageable_volumes?host=node1&{query}").status == 400


def test_group_snapshot_is_consistent_and_can_be_cloned(harness: BlockStorageHarness) -> None:
    """The daemon snapshots the volumes together, and the new group gets new volumes."""
    group, names = create_group(harness, 2)
    for name in names:
        harness.write(name, 0, name.encode())
    attach_args = {"instance_uuid": names[0], "mountpoint": "/dev/vdb"}
    harness.call("POST", f"/volumes/{names[0]}/action", {"os-attach": attach_args})
    reply = harness.call("POST", "/group_snapshots", {"group_snapshot": {"group_id": group}})
    assert reply.status == 202
    snapshot = reply.body["group_snapshot"]["id"]
    assert sorted(harness.exports.cuts[0]) == sorted(names)
    assert harness.status("group_snapshot", snapshot) == "available"
    assert harness.call("DELETE", f"/volumes/{names[1]}").status == 400
    copied = {"create-from-src": {"group_snapshot_id": snapshot, "name": "copy"}}
    copy = harness.call("POST", "/groups/action", copied).body["group"]["id"]
    harness.env.advance(5)
    harness.run_until_idle()
    group_body = harness.call("GET", f"/groups/{copy}?list_volume=true").body["group"]
    assert group_body["status"] == "available"
    assert {harness.read(volume_id, 0, 36).decode() for volume_id in group_body["volumes"]} == set(
        names
    )
    delete = {"delete": {"delete-volumes": True}}
    # The group still has a snapshot.
    assert harness.call("POST", f"/groups/{group}/action", delete).status == 400
    assert harness.call("DELETE", f"/group_snapshots/{snapshot}").status == 202
    assert harness.status("group_snapshot", snapshot) == "gone"
    assert harness.call("GET", "/snapshots").body["snapshots"] == []
    assert harness.call("POST", f"/groups/{copy}/action", delete).status == 202
    assert harness.status("group", copy) == "gone"


def test_failed_group_snapshot_leaves_no_volume_snapshots(
    harness: BlockStorageHarness,
) -> None:
    """Snapshots taken before another volume failed are removed with it."""
    group, names = create_group(harness, 2)
    harness.run(harness.volumes.delete(names[1]))
    reply = harness.call("POST", "/group_snapshots", {"group_snapshot": {"group_id": group}})
    snapshot = reply.body["group_snapshot"]["id"]
    assert harness.status("group_snapshot", snapshot) == "error"
    assert harness.call("DELETE", f"/group_snapshots/{snapshot}").status == 202
    assert harness.status("group_snapshot", snapshot) == "gone"
    assert harness.run(harness.volumes.describe(names[0])).snapshots == ()


def test_volumes_can_be_added_to_and_removed_from_groups(harness: BlockStorageHarness) -> None:
    """A volume can belong to only one group at a time."""
    group, names = create_group(harness, 1)
    ungrouped = harness.create("volume", size=1)["id"]
    change = {"group": {"add_volumes": ungrouped, "remove_volumes": names[0]}}
    assert harness.call("PUT", f"/groups/{group}", change).status == 202
    group_body = harness.call("GET", f"/groups/{group}?list_volume=true").body["group"]
    assert group_body["volumes"] == [ungrouped]
    other, _ = create_group(harness, 0)
    already_grouped = {"group": {"add_volumes": ungrouped}}
    assert harness.call("PUT", f"/groups/{other}", already_grouped).status == 400
    unknown = {"group": {"add_volumes": "none"}}
    assert harness.call("PUT", f"/groups/{other}", unknown).status == 404


def test_manage_applies_the_bootable_flag(harness: BlockStorageHarness) -> None:
    """The flag may be a string. If it is absent or null, the volume keeps its previous value."""
    volume_id = harness.create("volume", size=1)["id"]
    cases = (("false", "false"), ("true", "true"), (..., "true"), (None, "true"), (False, "false"))
    for flag, expected in cases:
        assert (
            harness.admin("POST", f"/volumes/{volume_id}/action", {"os-unmanage": {}}).status == 202
        )
        assert harness.status("volume", volume_id) == "gone"
        fields = {"host": "node1@ringstack#ringstack", "ref": {"source-name": volume_id}}
        body = {"volume": fields if flag is ... else {**fields, "bootable": flag}}
        volume = harness.admin("POST", "/manageable_volumes", body).body["volume"]
        assert volume["bootable"] == expected
        volume_id = volume["id"]
