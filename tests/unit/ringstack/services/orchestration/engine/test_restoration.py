"""Tests that a restore brings volume contents back exactly once.

Later stack operations must not be affected by it.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.services.compute_harness import IMAGE, PROJECTS, Killed
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    slow_resource,
    template_of,
)
from tests.unit.ringstack.services.orchestration.snapshots import (
    DISK,
    SERVER,
    backup_ids,
    disk_ids,
    read_volumes,
    resources_of_type,
    restore_snapshot,
    swap_volume_data,
    take_snapshot,
    write_volumes,
)
from tests.unit.ringstack.services.orchestration.stack_operations import (
    cancel,
    server_state,
    volume_ids,
)

FILES = {"note.txt": "a"}
OTHER_IMAGE = "11111111-0000-4000-8000-0000000000aa"
at_each_location = pytest.mark.parametrize("place", ["top", "group", "text"])


def stack_request(
    location: str, more: Any = None, image: str = IMAGE, size: int = 1
) -> dict[str, Any]:
    """Return a request for a server and two volumes at the given nesting `location`.

    They are in the root stack, in a group's template file or in an inline template.
    """
    server = SERVER | {"properties": SERVER["properties"] | {"image": image}}
    disk = resource(DISK["type"], size=size)
    inner = template_of(server=server, a=disk, b=disk | {"depends_on": "a"})
    definitions = {
        "top": inner["resources"],
        "group": {"it": resource("OS::Heat::ResourceGroup", resource_def=resource("in.yaml"))},
        "text": {"it": resource("OS::Heat::Stack", template=json.dumps(inner))},
    }[location]
    files = FILES | {"in.yaml": json.dumps(inner)}
    return {"template": template_of(**definitions, **(more or {})), "files": files}


def create_and_snapshot(
    harness: OrchestrationHarness, location: str
) -> tuple[str, list[bytes], list[bytes]]:
    """Create and snapshot a stack; return the snapshot ID, old and new contents."""
    harness.create(**stack_request(location))
    swap_root_disk_data(harness, b"then")
    old_data, snapshot_id = write_volumes(harness, "then"), take_snapshot(harness, "first")
    swap_root_disk_data(harness, b"late")
    return snapshot_id, old_data, write_volumes(harness, "late")


def swap_root_disk_data(harness: OrchestrationHarness, data: bytes = b"") -> bytes:
    """Return the first bytes of the server's root disk, then write `data` there."""
    (root,) = (
        volume
        for name, volume in harness.volumes.all_volumes.items()
        if name not in volume_ids(harness)
    )
    return swap_volume_data(harness, root.contents_id, data)


def update_and_list_replaced(
    harness: OrchestrationHarness, method: str, body: Any, status: str = "UPDATE_COMPLETE"
) -> set[str]:
    """Run an update, and return the names that its preview would replace or rebuild."""
    changes = harness.stack(method, f"{harness.path()}/preview?show_nested=1", body).body[
        "resource_changes"
    ]
    assert harness.stack(method, harness.path(), body).status == 202
    stack = harness.wait_for_stack()
    assert stack["stack_status"] == status, stack["stack_status_reason"]
    rebuilds = [change for change in changes["updated"] if "image" in change["because"]]
    return {change["resource_name"] for change in changes["replaced"] + rebuilds}


def delete_snapshot(harness: OrchestrationHarness, snapshot_id: str) -> None:
    assert harness.stack("DELETE", f"{harness.path()}/snapshots/{snapshot_id}").status == 204
    harness.run_until_idle()


def start_restore(harness: OrchestrationHarness, snapshot_id: str) -> None:
    assert harness.stack("POST", f"{harness.path()}/snapshots/{snapshot_id}/restore").status == 202


@contextlib.contextmanager
def volume_quota(harness: OrchestrationHarness, volumes: int) -> Iterator[None]:
    def set_quota(number: int) -> None:
        path, body = f"/os-quota-sets/{PROJECTS['demo']}", {"quota_set": {"volumes": number}}
        assert harness.call("PUT", path, body, who="admin", prefix="/volume/v3").status == 200

    set_quota(volumes)
    try:
        yield
    finally:
        set_quota(10)


def fail_restore(harness: OrchestrationHarness, snapshot_id: str, volumes: int) -> None:
    """Run a restore that fails because the quota allows only `volumes` volumes."""
    with volume_quota(harness, volumes):
        start_restore(harness, snapshot_id)
        assert harness.wait_for_stack()["stack_status"] == "RESTORE_FAILED"


@at_each_location
def test_each_restore_brings_the_data_back(harness: OrchestrationHarness, place: str) -> None:
    snapshot_id, old_data, _ = create_and_snapshot(harness, place)
    name = server_state(harness)[0]
    for count in (1, 2):
        restore_snapshot(harness, snapshot_id)
        assert (read_volumes(harness), swap_root_disk_data(harness, b"late")) == (old_data, b"then")
        server_id, image, rebuilds = server_state(harness)
        assert (server_id, image == IMAGE, rebuilds) == (name, False, count)
        assert (
            harness.stack("GET", f"{harness.path()}/template").body
            == stack_request(place)["template"]
        )
        write_volumes(harness, "late")
    assert len(volume_ids(harness)) == 2


@at_each_location
@pytest.mark.parametrize("has_gone", [False, True])
def test_updates_leave_restored_resources_alone(
    harness: OrchestrationHarness, place: str, has_gone: bool
) -> None:
    snapshot_id, _, _ = create_and_snapshot(harness, place)
    restore_snapshot(harness, snapshot_id)
    before = write_volumes(harness, "since"), disk_ids(harness), server_state(harness)
    if has_gone:
        delete_snapshot(harness, snapshot_id)
    failing = stack_request(place, {"bad": heat_test_resource(fail=True)}) | {
        "disable_rollback": False
    }
    for method, body, status in (
        ("PATCH", {}, "UPDATE"),
        ("PATCH", {"converge": True}, "UPDATE"),
        ("PUT", failing, "ROLLBACK"),
        ("PATCH", {"files": {"note.txt": "b"}}, "UPDATE"),
        ("PUT", stack_request(place), "UPDATE"),
    ):
        assert update_and_list_replaced(harness, method, body, f"{status}_COMPLETE") == set()
        assert (read_volumes(harness), disk_ids(harness), server_state(harness)) == before


@at_each_location
def test_real_change_after_restore_is_applied_normally(
    harness: OrchestrationHarness, place: str
) -> None:
    if OTHER_IMAGE not in harness.images.all_images:
        harness.images.add(OTHER_IMAGE)
    snapshot_id, old_data, _ = create_and_snapshot(harness, place)
    restore_snapshot(harness, snapshot_id)
    delete_snapshot(harness, snapshot_id)
    assert update_and_list_replaced(
        harness, "PUT", stack_request(place, image=OTHER_IMAGE, size=2)
    ) == {"server"}
    assert (read_volumes(harness), server_state(harness)[1:]) == (old_data, (OTHER_IMAGE, 2))
    assert [row["attributes"]["size"] for row in resources_of_type(harness, DISK)] == [2, 2]


@at_each_location
def test_restored_stack_can_be_snapshotted_again(harness: OrchestrationHarness, place: str) -> None:
    first, old_data, _ = create_and_snapshot(harness, place)
    restore_snapshot(harness, first)
    later_data, second = write_volumes(harness, "since"), take_snapshot(harness, "second")
    restore_snapshot(harness, first)
    assert read_volumes(harness) == old_data
    delete_snapshot(harness, first)
    restore_snapshot(harness, second)
    assert read_volumes(harness) == later_data


@at_each_location
@pytest.mark.parametrize("is_repeated", [False, True])
def test_failed_restore_can_be_completed(
    harness: OrchestrationHarness, place: str, is_repeated: bool
) -> None:
    snapshot_id, old_data, _ = create_and_snapshot(harness, place)
    fail_restore(harness, snapshot_id, 3)
    if is_repeated:
        restore_snapshot(harness, snapshot_id)
    else:
        assert update_and_list_replaced(harness, "PATCH", {"files": {}, "environment": {}}) == {"b"}
    assert (read_volumes(harness), server_state(harness)[2]) == (old_data, 1 + is_repeated)
    assert len(volume_ids(harness)) == 2


@at_each_location
def test_other_update_after_failed_restore_overwrites_nothing(
    harness: OrchestrationHarness, place: str
) -> None:
    snapshot_id, _, new_data = create_and_snapshot(harness, place)
    fail_restore(harness, snapshot_id, 2)
    assert update_and_list_replaced(harness, "PUT", stack_request(place)) == set()
    assert update_and_list_replaced(harness, "PATCH", {}) == set()
    assert read_volumes(harness) == new_data


@at_each_location
def test_missing_volume_after_failed_restore_uses_its_backup(
    harness: OrchestrationHarness, place: str
) -> None:
    """This holds despite other changes, but a different image takes effect."""
    if OTHER_IMAGE not in harness.images.all_images:
        harness.images.add(OTHER_IMAGE)
    snapshot_id, old_data, _ = create_and_snapshot(harness, place)
    harness.change(template_of())
    fail_restore(harness, snapshot_id, 0)
    update_and_list_replaced(harness, "PUT", stack_request(place, image=OTHER_IMAGE, size=2))
    assert (read_volumes(harness), server_state(harness)[1]) == (old_data, OTHER_IMAGE)
    assert [row["attributes"]["size"] for row in resources_of_type(harness, DISK)] == [2, 2]


def test_member_not_reached_by_restore_is_created_from_its_backup(
    harness: OrchestrationHarness,
) -> None:
    group = resource("OS::Heat::ResourceGroup", count=2, resource_def=DISK)
    harness.create(template_of(group=group | {"update_policy": {"batch_create": {}}}))
    old_data, snapshot_id = write_volumes(harness, "then"), take_snapshot(harness, "first")
    harness.change(template_of())
    fail_restore(harness, snapshot_id, 0)
    update_and_list_replaced(harness, "PATCH", {})
    assert read_volumes(harness) == old_data


@at_each_location
def test_failed_restore_is_dropped_with_its_snapshot(
    harness: OrchestrationHarness, place: str
) -> None:
    """A volume whose creation failed then replaces nothing."""
    snapshot_id, _, new_data = create_and_snapshot(harness, place)
    disks = disk_ids(harness)
    start_restore(harness, snapshot_id)
    harness.reconcile()
    for volume_id in disk_ids(harness) - disks:
        path, body = f"/volumes/{volume_id}/action", {"os-reset_status": {"status": "error"}}
        harness.run_until_idle()
        assert harness.call("POST", path, body, who="admin", prefix="/volume/v3").status == 202
    assert harness.wait_for_stack()["stack_status"] == "RESTORE_FAILED"
    delete_snapshot(harness, snapshot_id)
    assert update_and_list_replaced(harness, "PATCH", {}) == set()
    assert (read_volumes(harness), volume_ids(harness)) == (new_data, disks)


@at_each_location
def test_restore_survives_crashes(harness: OrchestrationHarness, place: str) -> None:
    snapshot_id, old_data, _ = create_and_snapshot(harness, place)
    start_restore(harness, snapshot_id)
    crashes = 0
    while harness.row()["status"] == "IN_PROGRESS":
        harness.steps.count, harness.steps.die_at = 0, 1 + crashes % 7
        try:
            harness.reconcile()
        except Killed:
            crashes += 1
        harness.steps.die_at = -1
        harness.run_until_idle()
        harness.advance_clock(1)
    assert (harness.show_stack()["stack_status"], crashes > 3) == ("RESTORE_COMPLETE", True)
    assert (read_volumes(harness), server_state(harness)[2], len(volume_ids(harness))) == (
        old_data,
        1,
        2,
    )


def restore_halfway(harness: OrchestrationHarness, snapshot_id: str) -> None:
    """Run a restore until the first volume exists and the second is being created."""
    start_restore(harness, snapshot_id)
    harness.reconcile()
    harness.run_until_idle()
    harness.reconcile()
    assert len(volume_ids(harness)) == 4


@at_each_location
def test_cancelled_restore_rolls_back(harness: OrchestrationHarness, place: str) -> None:
    snapshot_id, _, new_data = create_and_snapshot(harness, place)
    disks = disk_ids(harness)
    restore_halfway(harness, snapshot_id)
    assert cancel(harness, "cancel_update") == "ROLLBACK_COMPLETE"
    assert update_and_list_replaced(harness, "PATCH", {}) == set()
    assert (read_volumes(harness), volume_ids(harness)) == (new_data, disks)


@at_each_location
def test_stopped_restore_can_be_completed(harness: OrchestrationHarness, place: str) -> None:
    snapshot_id, old_data, _ = create_and_snapshot(harness, place)
    restore_halfway(harness, snapshot_id)
    assert cancel(harness, "cancel_without_rollback") == "RESTORE_FAILED"
    assert update_and_list_replaced(harness, "PATCH", {}) == set()
    assert (read_volumes(harness), swap_root_disk_data(harness), len(volume_ids(harness))) == (
        old_data,
        b"then",
        2,
    )


def test_cancelled_restore_keeps_group_members(harness: OrchestrationHarness) -> None:
    """A scaling signal must not resume a stopped restore either."""
    group = resource("OS::Heat::AutoScalingGroup", min_size=1, max_size=3, resource=DISK)
    properties: Any = {"auto_scaling_group_id": {"get_resource": "group"}, "scaling_adjustment": 1}
    up = resource("OS::Heat::ScalingPolicy", adjustment_type="change_in_capacity", **properties)
    harness.create(template_of(group=group, up=up))
    snapshot_id, signal = take_snapshot(harness, "first"), f"{harness.path()}/resources/up/signal"
    harness.stack("POST", signal, {})
    harness.finish()
    new_data = write_volumes(harness, "late")
    start_restore(harness, snapshot_id)
    harness.reconcile()
    assert cancel(harness, "cancel_update") == "ROLLBACK_COMPLETE"
    assert (read_volumes(harness), len(new_data)) == (new_data, 2)
    start_restore(harness, snapshot_id)
    assert cancel(harness, "cancel_without_rollback") == "RESTORE_FAILED"
    harness.stack("POST", signal, {})
    assert (harness.wait_for_stack()["stack_status"], read_volumes(harness)) == (
        "RESTORE_FAILED",
        new_data,
    )


@at_each_location
@pytest.mark.parametrize("how", ["cancel_update", "cancel_without_rollback"])
def test_a_snapshot_can_be_cancelled(harness: OrchestrationHarness, place: str, how: str) -> None:
    """Deleting it removes its backups, and the next snapshot covers all resources."""
    harness.create(**stack_request(place, {"slow": slow_resource(50, action="snapshot")}))
    snapshot_id = harness.stack("POST", f"{harness.path()}/snapshots", {}).body["id"]
    harness.reconcile()
    assert cancel(harness, how) == "SNAPSHOT_FAILED"
    assert harness.stack("POST", f"{harness.path()}/snapshots/{snapshot_id}/restore").status == 400
    harness.run_until_idle()
    delete_snapshot(harness, snapshot_id)
    assert backup_ids(harness) == []
    take_snapshot(harness, "second")


@pytest.mark.parametrize("is_within", [False, True])
@pytest.mark.parametrize("looks", range(1, 4))
def test_cancelled_restore_reattaches_the_original_volume(
    harness: OrchestrationHarness, is_within: bool, looks: int
) -> None:
    references: Any = {
        "instance_uuid": {"get_resource": "server"},
        "volume_id": {"get_resource": "a"},
    }
    attachment = resource("OS::Cinder::VolumeAttachment", **references)
    template = template_of(server=SERVER, a=DISK, plug=attachment)
    if is_within:
        template = template_of(it=resource("OS::Heat::Stack", template=json.dumps(template)))
    harness.create(template)
    snapshot_id, disks = take_snapshot(harness, "first"), disk_ids(harness)
    start_restore(harness, snapshot_id)
    for _ in range(looks):
        harness.run_until_idle()
        harness.reconcile()
    assert cancel(harness, "cancel_update") == "ROLLBACK_COMPLETE"
    attached = harness.show(server_state(harness)[0])["os-extended-volumes:volumes_attached"]
    assert {volume["id"] for volume in attached} == volume_ids(harness) == disks


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_any_rollback_restores_a_nested_volume(
    harness: OrchestrationHarness, is_cancelled: bool
) -> None:
    def around(**resources: Any) -> dict[str, Any]:
        text = json.dumps(template_of(**resources))
        return template_of(it=resource("OS::Heat::Stack", template=text))

    harness.create(around(disk=DISK))
    contents, disks = write_volumes(harness, "then"), disk_ids(harness)
    last = slow_resource(50) if is_cancelled else heat_test_resource("disk", fail=True)
    template = around(disk=resource(DISK["type"], size=1, image=IMAGE), last=last)
    harness.stack("PUT", harness.path(), {"template": template, "disable_rollback": False})
    harness.reconcile()
    status = (
        cancel(harness, "cancel_update")
        if is_cancelled
        else harness.wait_for_stack()["stack_status"]
    )
    assert (status, read_volumes(harness), volume_ids(harness)) == (
        "ROLLBACK_COMPLETE",
        contents,
        disks,
    )
