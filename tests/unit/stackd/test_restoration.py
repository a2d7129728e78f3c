"""Tests that a restore brings volume contents back exactly once.

Later stack operations must not be affected by it.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.compute_harness import IMAGE, PROJECTS, Killed
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    slow_resource,
    template_of,
)
from tests.unit.stackd.snapshots import (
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
from tests.unit.stackd.stack_operations import cancel, server_state, volume_ids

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
    site: OrchestrationHarness, location: str
) -> tuple[str, list[bytes], list[bytes]]:
    """Create and snapshot a stack; return the snapshot ID, old and new contents."""
    site.make(**stack_request(location))
    swap_root_disk_data(site, b"then")
    old_data, snapshot_id = write_volumes(site, "then"), take_snapshot(site, "first")
    swap_root_disk_data(site, b"late")
    return snapshot_id, old_data, write_volumes(site, "late")


def swap_root_disk_data(site: OrchestrationHarness, data: bytes = b"") -> bytes:
    """Return the first bytes of the server's root disk, then write `data` there."""
    (root,) = (
        volume for name, volume in site.volumes.all_volumes.items() if name not in volume_ids(site)
    )
    return swap_volume_data(site, root.contents_id, data)


def update_and_list_replaced(
    site: OrchestrationHarness, method: str, body: Any, status: str = "UPDATE_COMPLETE"
) -> set[str]:
    """Run an update, and return the names that its preview would replace or rebuild."""
    changes = site.stack(method, f"{site.path()}/preview?show_nested=1", body).body[
        "resource_changes"
    ]
    assert site.stack(method, site.path(), body).status == 202
    stack = site.made()
    assert stack["stack_status"] == status, stack["stack_status_reason"]
    rebuilds = [change for change in changes["updated"] if "image" in change["because"]]
    return {change["resource_name"] for change in changes["replaced"] + rebuilds}


def delete_snapshot(site: OrchestrationHarness, snapshot_id: str) -> None:
    assert site.stack("DELETE", f"{site.path()}/snapshots/{snapshot_id}").status == 204
    site.run_until_idle()


def start_restore(site: OrchestrationHarness, snapshot_id: str) -> None:
    assert site.stack("POST", f"{site.path()}/snapshots/{snapshot_id}/restore").status == 202


@contextlib.contextmanager
def volume_quota(site: OrchestrationHarness, volumes: int) -> Iterator[None]:
    def set_quota(number: int) -> None:
        path, body = f"/os-quota-sets/{PROJECTS['demo']}", {"quota_set": {"volumes": number}}
        assert site.call("PUT", path, body, who="admin", prefix="/volume/v3").status == 200

    set_quota(volumes)
    try:
        yield
    finally:
        set_quota(10)


def fail_restore(site: OrchestrationHarness, snapshot_id: str, volumes: int) -> None:
    """Run a restore that fails because the quota allows only `volumes` volumes."""
    with volume_quota(site, volumes):
        start_restore(site, snapshot_id)
        assert site.made()["stack_status"] == "RESTORE_FAILED"


@at_each_location
def test_each_restore_brings_the_data_back(site: OrchestrationHarness, place: str) -> None:
    snapshot_id, old_data, _ = create_and_snapshot(site, place)
    name = server_state(site)[0]
    for count in (1, 2):
        restore_snapshot(site, snapshot_id)
        assert (read_volumes(site), swap_root_disk_data(site, b"late")) == (old_data, b"then")
        server_id, image, rebuilds = server_state(site)
        assert (server_id, image == IMAGE, rebuilds) == (name, False, count)
        assert site.stack("GET", f"{site.path()}/template").body == stack_request(place)["template"]
        write_volumes(site, "late")
    assert len(volume_ids(site)) == 2


@at_each_location
@pytest.mark.parametrize("has_gone", [False, True])
def test_updates_leave_restored_resources_alone(
    site: OrchestrationHarness, place: str, has_gone: bool
) -> None:
    snapshot_id, _, _ = create_and_snapshot(site, place)
    restore_snapshot(site, snapshot_id)
    before = write_volumes(site, "since"), disk_ids(site), server_state(site)
    if has_gone:
        delete_snapshot(site, snapshot_id)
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
        assert update_and_list_replaced(site, method, body, f"{status}_COMPLETE") == set()
        assert (read_volumes(site), disk_ids(site), server_state(site)) == before


@at_each_location
def test_real_change_after_restore_is_applied_normally(
    site: OrchestrationHarness, place: str
) -> None:
    if OTHER_IMAGE not in site.images.all_images:
        site.images.add(OTHER_IMAGE)
    snapshot_id, old_data, _ = create_and_snapshot(site, place)
    restore_snapshot(site, snapshot_id)
    delete_snapshot(site, snapshot_id)
    assert update_and_list_replaced(
        site, "PUT", stack_request(place, image=OTHER_IMAGE, size=2)
    ) == {"server"}
    assert (read_volumes(site), server_state(site)[1:]) == (old_data, (OTHER_IMAGE, 2))
    assert [row["attributes"]["size"] for row in resources_of_type(site, DISK)] == [2, 2]


@at_each_location
def test_restored_stack_can_be_snapshotted_again(site: OrchestrationHarness, place: str) -> None:
    first, old_data, _ = create_and_snapshot(site, place)
    restore_snapshot(site, first)
    later_data, second = write_volumes(site, "since"), take_snapshot(site, "second")
    restore_snapshot(site, first)
    assert read_volumes(site) == old_data
    delete_snapshot(site, first)
    restore_snapshot(site, second)
    assert read_volumes(site) == later_data


@at_each_location
@pytest.mark.parametrize("is_repeated", [False, True])
def test_failed_restore_can_be_completed(
    site: OrchestrationHarness, place: str, is_repeated: bool
) -> None:
    snapshot_id, old_data, _ = create_and_snapshot(site, place)
    fail_restore(site, snapshot_id, 3)
    if is_repeated:
        restore_snapshot(site, snapshot_id)
    else:
        assert update_and_list_replaced(site, "PATCH", {"files": {}, "environment": {}}) == {"b"}
    assert (read_volumes(site), server_state(site)[2]) == (old_data, 1 + is_repeated)
    assert len(volume_ids(site)) == 2


@at_each_location
def test_other_update_after_failed_restore_overwrites_nothing(
    site: OrchestrationHarness, place: str
) -> None:
    snapshot_id, _, new_data = create_and_snapshot(site, place)
    fail_restore(site, snapshot_id, 2)
    assert update_and_list_replaced(site, "PUT", stack_request(place)) == set()
    assert update_and_list_replaced(site, "PATCH", {}) == set()
    assert read_volumes(site) == new_data


@at_each_location
def test_missing_volume_after_failed_restore_uses_its_backup(
    site: OrchestrationHarness, place: str
) -> None:
    """This holds despite other changes, but a different image takes effect."""
    if OTHER_IMAGE not in site.images.all_images:
        site.images.add(OTHER_IMAGE)
    snapshot_id, old_data, _ = create_and_snapshot(site, place)
    site.change(template_of())
    fail_restore(site, snapshot_id, 0)
    update_and_list_replaced(site, "PUT", stack_request(place, image=OTHER_IMAGE, size=2))
    assert (read_volumes(site), server_state(site)[1]) == (old_data, OTHER_IMAGE)
    assert [row["attributes"]["size"] for row in resources_of_type(site, DISK)] == [2, 2]


def test_member_not_reached_by_restore_is_created_from_its_backup(
    site: OrchestrationHarness,
) -> None:
    group = resource("OS::Heat::ResourceGroup", count=2, resource_def=DISK)
    site.make(template_of(group=group | {"update_policy": {"batch_create": {}}}))
    old_data, snapshot_id = write_volumes(site, "then"), take_snapshot(site, "first")
    site.change(template_of())
    fail_restore(site, snapshot_id, 0)
    update_and_list_replaced(site, "PATCH", {})
    assert read_volumes(site) == old_data


@at_each_location
def test_failed_restore_is_dropped_with_its_snapshot(
    site: OrchestrationHarness, place: str
) -> None:
    """A volume whose creation failed then replaces nothing."""
    snapshot_id, _, new_data = create_and_snapshot(site, place)
    disks = disk_ids(site)
    start_restore(site, snapshot_id)
    site.look()
    for volume_id in disk_ids(site) - disks:
        path, body = f"/volumes/{volume_id}/action", {"os-reset_status": {"status": "error"}}
        site.run_until_idle()
        assert site.call("POST", path, body, who="admin", prefix="/volume/v3").status == 202
    assert site.made()["stack_status"] == "RESTORE_FAILED"
    delete_snapshot(site, snapshot_id)
    assert update_and_list_replaced(site, "PATCH", {}) == set()
    assert (read_volumes(site), volume_ids(site)) == (new_data, disks)


@at_each_location
def test_restore_survives_crashes(site: OrchestrationHarness, place: str) -> None:
    snapshot_id, old_data, _ = create_and_snapshot(site, place)
    start_restore(site, snapshot_id)
    crashes = 0
    while site.row()["status"] == "IN_PROGRESS":
        site.steps.count, site.steps.die_at = 0, 1 + crashes % 7
        try:
            site.look()
        except Killed:
            crashes += 1
        site.steps.die_at = -1
        site.run_until_idle()
        site.advance_clock(1)
    assert (site.show_stack()["stack_status"], crashes > 3) == ("RESTORE_COMPLETE", True)
    assert (read_volumes(site), server_state(site)[2], len(volume_ids(site))) == (old_data, 1, 2)


def restore_halfway(site: OrchestrationHarness, snapshot_id: str) -> None:
    """Run a restore until the first volume exists and the second is being created."""
    start_restore(site, snapshot_id)
    site.look()
    site.run_until_idle()
    site.look()
    assert len(volume_ids(site)) == 4


@at_each_location
def test_cancelled_restore_rolls_back(site: OrchestrationHarness, place: str) -> None:
    snapshot_id, _, new_data = create_and_snapshot(site, place)
    disks = disk_ids(site)
    restore_halfway(site, snapshot_id)
    assert cancel(site, "cancel_update") == "ROLLBACK_COMPLETE"
    assert update_and_list_replaced(site, "PATCH", {}) == set()
    assert (read_volumes(site), volume_ids(site)) == (new_data, disks)


@at_each_location
def test_stopped_restore_can_be_completed(site: OrchestrationHarness, place: str) -> None:
    snapshot_id, old_data, _ = create_and_snapshot(site, place)
    restore_halfway(site, snapshot_id)
    assert cancel(site, "cancel_without_rollback") == "RESTORE_FAILED"
    assert update_and_list_replaced(site, "PATCH", {}) == set()
    assert (read_volumes(site), swap_root_disk_data(site), len(volume_ids(site))) == (
        old_data,
        b"then",
        2,
    )


def test_cancelled_restore_keeps_group_members(site: OrchestrationHarness) -> None:
    """A scaling signal must not resume a stopped restore either."""
    group = resource("OS::Heat::AutoScalingGroup", min_size=1, max_size=3, resource=DISK)
    properties: Any = {"auto_scaling_group_id": {"get_resource": "group"}, "scaling_adjustment": 1}
    up = resource("OS::Heat::ScalingPolicy", adjustment_type="change_in_capacity", **properties)
    site.make(template_of(group=group, up=up))
    snapshot_id, signal = take_snapshot(site, "first"), f"{site.path()}/resources/up/signal"
    site.stack("POST", signal, {})
    site.finish()
    new_data = write_volumes(site, "late")
    start_restore(site, snapshot_id)
    site.look()
    assert cancel(site, "cancel_update") == "ROLLBACK_COMPLETE"
    assert (read_volumes(site), len(new_data)) == (new_data, 2)
    start_restore(site, snapshot_id)
    assert cancel(site, "cancel_without_rollback") == "RESTORE_FAILED"
    site.stack("POST", signal, {})
    assert (site.made()["stack_status"], read_volumes(site)) == ("RESTORE_FAILED", new_data)


@at_each_location
@pytest.mark.parametrize("how", ["cancel_update", "cancel_without_rollback"])
def test_a_snapshot_can_be_cancelled(site: OrchestrationHarness, place: str, how: str) -> None:
    """Deleting it removes its backups, and the next snapshot covers all resources."""
    site.make(**stack_request(place, {"slow": slow_resource(50, action="snapshot")}))
    snapshot_id = site.stack("POST", f"{site.path()}/snapshots", {}).body["id"]
    site.look()
    assert cancel(site, how) == "SNAPSHOT_FAILED"
    assert site.stack("POST", f"{site.path()}/snapshots/{snapshot_id}/restore").status == 400
    site.run_until_idle()
    delete_snapshot(site, snapshot_id)
    assert backup_ids(site) == []
    take_snapshot(site, "second")


@pytest.mark.parametrize("is_within", [False, True])
@pytest.mark.parametrize("looks", range(1, 4))
def test_cancelled_restore_reattaches_the_original_volume(
    site: OrchestrationHarness, is_within: bool, looks: int
) -> None:
    references: Any = {
        "instance_uuid": {"get_resource": "server"},
        "volume_id": {"get_resource": "a"},
    }
    attachment = resource("OS::Cinder::VolumeAttachment", **references)
    template = template_of(server=SERVER, a=DISK, plug=attachment)
    if is_within:
        template = template_of(it=resource("OS::Heat::Stack", template=json.dumps(template)))
    site.make(template)
    snapshot_id, disks = take_snapshot(site, "first"), disk_ids(site)
    start_restore(site, snapshot_id)
    for _ in range(looks):
        site.run_until_idle()
        site.look()
    assert cancel(site, "cancel_update") == "ROLLBACK_COMPLETE"
    attached = site.show(server_state(site)[0])["os-extended-volumes:volumes_attached"]
    assert {volume["id"] for volume in attached} == volume_ids(site) == disks


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_any_rollback_restores_a_nested_volume(
    site: OrchestrationHarness, is_cancelled: bool
) -> None:
    def around(**resources: Any) -> dict[str, Any]:
        text = json.dumps(template_of(**resources))
        return template_of(it=resource("OS::Heat::Stack", template=text))

    site.make(around(disk=DISK))
    contents, disks = write_volumes(site, "then"), disk_ids(site)
    last = slow_resource(50) if is_cancelled else heat_test_resource("disk", fail=True)
    template = around(disk=resource(DISK["type"], size=1, image=IMAGE), last=last)
    site.stack("PUT", site.path(), {"template": template, "disable_rollback": False})
    site.look()
    status = cancel(site, "cancel_update") if is_cancelled else site.made()["stack_status"]
    assert (status, read_volumes(site), volume_ids(site)) == ("ROLLBACK_COMPLETE", contents, disks)
