"""Force, cascade and unmanage have the same preconditions as in Cinder."""

from __future__ import annotations

from blockd.db import snapshots
from core.sql import rows
from tests.support.block_harness import BlockStorageHarness

UNMANAGE = {"os-unmanage": None}


def test_force_must_be_a_boolean(site: BlockStorageHarness) -> None:
    volume = site.make("volume", size=1)["id"]
    assert site.admin("DELETE", f"/volumes/{volume}?force=perhaps").status == 400
    assert site.status("volume", volume) == "available"


def test_only_an_administrator_cascades_to_snapshots_of_another_project(
    site: BlockStorageHarness,
) -> None:
    volume = site.make("volume", size=1)["id"]
    snapshot = site.make("snapshot", volume_id=volume)["id"]

    async def give_away() -> None:
        async with site.database.write() as db:
            await rows.update(db, snapshots.TABLE, snapshot, {"project_id": "e" * 32})

    site.run(give_away())
    assert site.call("DELETE", f"/volumes/{volume}?cascade=true").status == 400
    assert site.admin("DELETE", f"/volumes/{volume}?cascade=true").status == 202


def test_group_members_and_migrating_volumes_cannot_be_unmanaged(site: BlockStorageHarness) -> None:
    volume = site.make("volume", size=1)
    group_type = site.admin("POST", "/group_types", {"group_type": {"name": "g"}}).body[
        "group_type"
    ]
    group_spec = {"group_type": group_type["id"], "volume_types": [volume["volume_type"]]}
    group = site.call("POST", "/groups", {"group": group_spec}).body["group"]["id"]
    path, action = f"/groups/{group}", f"/volumes/{volume['id']}/action"
    assert site.call("PUT", path, {"group": {"add_volumes": volume["id"]}}).status == 202
    assert "belongs to a group" in str(site.admin("POST", action, UNMANAGE).body)

    site.call("POST", "/group_snapshots", {"group_snapshot": {"group_id": group}})
    (snapshot,) = site.call("GET", "/snapshots").body["snapshots"]
    reply = site.admin("POST", f"/snapshots/{snapshot['id']}/action", UNMANAGE)
    assert "part of a group" in str(reply.body)

    action = f"/volumes/{site.make('volume', size=1)['id']}/action"
    site.admin("POST", action, {"os-reset_status": {"migration_status": "migrating"}})
    assert "being migrated" in str(site.admin("POST", action, UNMANAGE).body)
