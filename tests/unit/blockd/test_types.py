"""Tests of volume types: extra specs, access, encryption, QoS and defaults."""

from __future__ import annotations

import pytest
import sqlalchemy as sa

from blockd.db import job_queue
from core.sql import rows
from tests.support.services.block_harness import PROJECTS, BlockStorageHarness


def create_type(harness: BlockStorageHarness, name: str, **more: object) -> str:
    """Create a volume type and return its ID."""
    reply = harness.admin("POST", "/types", {"volume_type": {"name": name, **more}})
    assert reply.status == 200, reply
    return str(reply.body["volume_type"]["id"])


def test_volume_type_create_update_and_delete(harness: BlockStorageHarness) -> None:
    """Only administrators manage types, and names are unique.

    The default type and types in use cannot be deleted.
    """
    type_id = create_type(harness, "fast", extra_specs={"a": "b"})
    assert harness.call("POST", "/types", {"volume_type": {"name": "x"}}).status == 403
    duplicate = {"volume_type": {"name": "fast"}}
    assert harness.admin("POST", "/types", duplicate).status == 409
    renamed = {"volume_type": {"name": "faster"}}
    assert (
        harness.admin("PUT", f"/types/{type_id}", renamed).body["volume_type"]["name"] == "faster"
    )
    volume = harness.create("volume", size=1, volume_type="faster")
    assert volume["volume_type"] == "faster"
    assert harness.admin("DELETE", f"/types/{type_id}").status == 400
    harness.call("DELETE", f"/volumes/{volume['id']}")
    assert harness.admin("DELETE", f"/types/{type_id}").status == 202
    default = harness.call("GET", "/types/default").body["volume_type"]["id"]
    assert harness.admin("DELETE", f"/types/{default}").status == 400
    assert harness.admin("PUT", f"/types/{default}", renamed).status == 400


def test_private_type_is_visible_only_to_projects_with_access(harness: BlockStorageHarness) -> None:
    """Other projects get 404."""
    type_id = create_type(harness, "secret", is_public=False)
    path = f"/types/{type_id}"
    assert harness.call("GET", path).status == 404
    body = {"volume": {"size": 1, "volume_type": "secret"}}
    assert harness.call("POST", "/volumes", body).status == 404
    add_access = {"addProjectAccess": {"project": PROJECTS["demo"]}}
    assert harness.admin("POST", f"{path}/action", add_access).status == 202
    assert harness.admin("POST", f"{path}/action", add_access).status == 409
    assert harness.call("GET", path).status == 200
    assert harness.call("GET", path, who="other").status == 404
    assert "secret" in [
        volume_type["name"] for volume_type in harness.call("GET", "/types").body["volume_types"]
    ]
    listed = harness.admin("GET", f"{path}/os-volume-type-access").body["volume_type_access"]
    assert listed == [{"volume_type_id": type_id, "project_id": PROJECTS["demo"]}]
    remove_access = {"removeProjectAccess": {"project": PROJECTS["demo"]}}
    assert harness.admin("POST", f"{path}/action", remove_access).status == 202
    assert harness.admin("POST", f"{path}/action", remove_access).status == 404
    assert harness.call("GET", path).status == 404


def test_only_admin_sees_all_extra_specs(harness: BlockStorageHarness) -> None:
    """Other users see only the user-visible specs."""
    type_id = create_type(
        harness, "specs", extra_specs={"multiattach": "<is> True", "inner": "secret"}
    )
    visible_specs = harness.call("GET", f"/types/{type_id}").body["volume_type"]["extra_specs"]
    assert visible_specs == {"multiattach": "<is> True"}
    path = f"/types/{type_id}/extra_specs"
    assert harness.admin("GET", path).body["extra_specs"]["inner"] == "secret"
    assert harness.call("GET", f"{path}/inner").status == 404
    assert harness.admin("PUT", f"{path}/inner", {"inner": "new"}).status == 200
    assert harness.admin("PUT", f"{path}/inner", {"outer": "new"}).status == 400
    assert harness.admin("PUT", f"{path}/inner", {"inner": 7}).status == 400
    assert harness.admin("POST", path, {"extra_specs": {"a\0b": "c"}}).status == 400
    assert harness.admin("DELETE", f"{path}/inner").status == 202
    assert harness.admin("DELETE", f"{path}/inner").status == 404
    filtered = "/types?extra_specs=%7B%27multiattach%27%3A%27%3Cis%3E+True%27%7D"
    assert [
        volume_type["id"] for volume_type in harness.admin("GET", filtered).body["volume_types"]
    ] == [type_id]


def test_encryption_type_can_change_only_while_unused(harness: BlockStorageHarness) -> None:
    """Once a volume has the type, its encryption cannot be deleted or retyped away."""
    type_id = create_type(harness, "sealed")
    path = f"/types/{type_id}/encryption"
    assert harness.admin("GET", path).body == {}
    attributes = {"provider": "luks", "control_location": "back-end", "key_size": 256}
    created = harness.admin("POST", path, {"encryption": attributes}).body["encryption"]
    assert harness.admin("POST", path, {"encryption": attributes}).status == 400
    assert harness.admin("GET", f"{path}/key_size").body == {"key_size": 256}
    change = {"encryption": {"key_size": 512}}
    assert harness.admin("PUT", f"{path}/{created['encryption_id']}", change).status == 200
    volume = harness.create("volume", size=1, volume_type="sealed")
    assert volume["encrypted"] is True
    assert harness.run(harness.volumes.describe(volume["id"])).encrypted
    volume_encryption = harness.call("GET", f"/volumes/{volume['id']}/encryption").body
    assert volume_encryption["encryption_key_id"] == volume["encryption_key_id"]
    assert harness.admin("DELETE", f"{path}/{created['encryption_id']}").status == 400
    retype = {"os-retype": {"new_type": "__DEFAULT__"}}
    assert harness.call("POST", f"/volumes/{volume['id']}/action", retype).status == 400
    bad = {"encryption": {"provider": "luks", "control_location": "moon"}}
    assert harness.admin("POST", path, bad).status == 400


def test_copy_job_gets_a_longer_deadline_than_a_clone(harness: BlockStorageHarness) -> None:
    """Cloning from a plain to an encrypted type copies data, which can take hours."""
    path = f"/types/{create_type(harness, 'sealed')}/encryption"
    encryption = {"provider": "luks", "control_location": "back-end"}
    harness.admin("POST", path, {"encryption": encryption})
    source = harness.create("volume", size=1)["id"]
    harness.settles = False
    for type_id in ("__DEFAULT__", "sealed"):
        attributes = {"source_volid": source, "volume_type": type_id}
        assert harness.call("POST", "/volumes", {"volume": attributes}).status == 202

    async def jobs() -> list[tuple[str, int]]:
        async with harness.database.read() as db:
            job_rows = await rows.fetch_all(
                db, sa.select(job_queue.TABLE).order_by(job_queue.TABLE.c.deadline_us)
            )
        return [
            (row["kind"], (row["deadline_us"] - row["created_us"]) // 1_000_000) for row in job_rows
        ]

    assert harness.run(jobs()) == [(job_queue.CREATE, 600), (job_queue.COPY, 86_400)]
    harness.run_until_idle()
    assert {row["status"] for row in harness.call("GET", "/volumes/detail").body["volumes"]} == {
        "available"
    }


def test_qos_specs_lifecycle_and_association(harness: BlockStorageHarness) -> None:
    """Specs cannot be deleted while they are associated with a type."""
    attributes = {"name": "gold", "consumer": "both", "total_iops_sec": "100"}
    created = harness.admin("POST", "/qos-specs", {"qos_specs": attributes}).body["qos_specs"]
    path = f"/qos-specs/{created['id']}"
    assert created["specs"] == {"total_iops_sec": "100"}
    assert harness.admin("POST", "/qos-specs", {"qos_specs": attributes}).status == 409
    invalid = {"qos_specs": {"name": "odd", "consumer": "moon"}}
    assert harness.admin("POST", "/qos-specs", invalid).status == 400
    harness.admin("PUT", path, {"qos_specs": {"read_iops_sec": "5"}})
    assert harness.admin("PUT", f"{path}/delete_keys", {"keys": ["none"]}).status == 400
    assert harness.admin("PUT", f"{path}/delete_keys", {"keys": ["total_iops_sec"]}).status == 202
    assert harness.admin("GET", path).body["qos_specs"]["specs"] == {"read_iops_sec": "5"}
    type_id = create_type(harness, "golden")
    assert harness.admin("GET", f"{path}/associate?vol_type_id={type_id}").status == 202
    assert harness.admin("GET", f"{path}/associations").body["qos_associations"][0]["id"] == type_id
    assert harness.admin("DELETE", path).status == 400
    assert harness.admin("GET", f"{path}/disassociate_all").status == 202
    assert harness.admin("DELETE", path).status == 202
    assert harness.admin("GET", path).status == 404


def test_project_can_have_its_own_default_type(harness: BlockStorageHarness) -> None:
    """Volumes created without a type get the project's default."""
    type_id = create_type(harness, "ours")
    path = f"/default-types/{PROJECTS['demo']}"
    body = {"default_type": {"volume_type": "ours"}}
    assert harness.call("PUT", path, body).status == 403
    assert harness.admin("PUT", path, body).status == 200
    assert harness.create("volume", size=1)["volume_type_id"] == type_id
    assert harness.admin("DELETE", f"/types/{type_id}").status == 400
    assert harness.admin("DELETE", path).status == 204
    assert harness.admin("GET", path).status == 404


@pytest.mark.parametrize(
    "fields",
    [{}, {"name": ""}, {"name": " "}, {"name": "x" * 256}, {"name": "a", "is_public": 5}],
)
def test_invalid_volume_type_returns_400(harness: BlockStorageHarness, fields: object) -> None:
    assert harness.admin("POST", "/types", {"volume_type": fields}).status == 400


def test_unscheduled_volume_is_deleted_immediately(harness: BlockStorageHarness) -> None:
    """Its type can then be deleted too, as Terraform destroys both in one run."""
    type_id = create_type(harness, "elsewhere", extra_specs={"volume_backend_name": "another"})
    body = {"volume": {"size": 1, "volume_type": "elsewhere"}}
    volume = harness.call("POST", "/volumes", body).body["volume"]["id"]
    assert harness.status("volume", volume) == "error"
    assert (
        harness.admin("GET", f"/volumes/{volume}").body["volume"]["os-vol-host-attr:host"] is None
    )
    harness.settles = False
    assert harness.call("DELETE", f"/volumes/{volume}").status == 202
    assert harness.call("GET", f"/volumes/{volume}").status == 404
    assert harness.admin("DELETE", f"/types/{type_id}").status == 202


@pytest.mark.parametrize("source", ["snapshot", "volume", "image"])
def test_clone_uses_storage_policy_of_its_own_type(
    harness: BlockStorageHarness, source: str
) -> None:
    """New writes get the redundancy of the clone's type rather than the source's."""
    create_type(harness, "safe", extra_specs={"ringstack:policy": "erasure-2-1"})
    volume = harness.create("volume", size=1)["id"]
    snapshot_id = harness.create("snapshot", volume_id=volume)["id"]
    source_args = {
        "snapshot": {"snapshot_id": snapshot_id},
        "volume": {"source_volid": volume},
        "image": {"imageRef": harness.images.add(b"img")},
    }
    copy = harness.create("volume", size=1, volume_type="safe", **source_args[source])
    assert copy["status"] == "available"
    assert harness.run(harness.volumes.describe(copy["id"])).policy == "erasure-2-1"


@pytest.mark.parametrize(
    "specs", [{"ringstack:policy": "erasure-2-1"}, {"ringstack:retention_s": "3600"}]
)
def test_retype_cannot_change_storage_policy_or_retention(
    harness: BlockStorageHarness, specs: dict[str, str]
) -> None:
    """The volume would get the type's name without its guarantees."""
    create_type(harness, "other", extra_specs=specs)
    create_type(harness, "alike")
    volume = harness.create("volume", size=1)["id"]
    for name, status in (("other", 400), ("alike", 202)):
        action = {"os-retype": {"new_type": name}}
        assert harness.call("POST", f"/volumes/{volume}/action", action).status == status
