"""Force, cascade and unmanage have the same preconditions as in Cinder."""

from __future__ import annotations

from blockd.db import snapshots
from core.sql import rows
from tests.support.services.block_harness import BlockStorageHarness

UNMANAGE = {"os-unmanage": None}


def test_force_must_be_a_boolean(harness: BlockStorageHarness) -> None:
    volume = harness.create("volume", size=1)["id"]
    assert harness.admin("DELETE", f"/volumes/{volume}?force=perhaps").status == 400
    assert harness.status("volume", volume) == "available"


def test_only_an_administrator_cascades_to_snapshots_of_another_project(
    harness: BlockStorageHarness,
) -> None:
    volume = harness.create("volume", size=1)["id"]
    snapshot = harness.create("snapshot", volume_id=volume)["id"]

    async def give_away() -> None:
        async with harness.database.write() as db:
            await rows.update(db, snapshots.TABLE, snapshot, {"project_id": "e" * 32})

    harness.run(give_away())
    assert harness.call("DELETE", f"/volumes/{volume}?cascade=true").status == 400
    assert harness.admin("DELETE", f"/volumes/{volume}?cascade=true").status == 202


def test_group_members_and_migrating_volumes_cannot_be_unmanaged(
    harness: BlockStorageHarness,
) -> None:
    volume = harness.create("volume", size=1)
    group_type = harness.admin("POST", "/group_types", {"group_type": {"name": "g"}}).body[
        "group_type"
    ]
    group_spec = {"group_type": group_type["id"], "volume_types": [volume["volume_type"]]}
    group = harness.call("POST", "/groups", {"group": group_spec}).body["group"]["id"]
    path, action = f"/groups/{group}", f"/volumes/{volume['id']}/action"
    assert harness.call("PUT", path, {"group": {"add_volumes": volume["id"]}}).status == 202
    assert "belongs to a group" in str(harness.admin("POST", action, UNMANAGE).body)

    harness.call("POST", "/group_snapshots", {"group_snapshot": {"group_id": group}})
    (snapshot,) = harness.call("GET", "/snapshots").body["snapshots"]
    reply = harness.admin("POST", f"/snapshots/{snapshot['id']}/action", UNMANAGE)
    assert "part of a group" in str(reply.body)

    action = f"/volumes/{harness.create('volume', size=1)['id']}/action"
    harness.admin("POST", action, {"os-reset_status": {"migration_status": "migrating"}})
    assert "being migrated" in str(harness.admin("POST", action, UNMANAGE).body)
