"""A restoration is done once: volumes hold what they held, and what is asked of the stack afterwards knows nothing of it."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.compute_harness import IMAGE, PROJECTS, Killed
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    slow,
    template_of,
)
from tests.unit.stackd.test_snapshots import (
    DISK,
    SERVER,
    _backups,
    _disks,
    _exchange,
    _restore,
    _taken,
    _within,
    _words,
    _write,
)

FILES = {"note.txt": "a"}
OTHER = "11111111-0000-4000-8000-0000000000aa"
places = pytest.mark.parametrize("place", ["top", "group", "text"])


def placed(place: str, more: Any = None, image: str = IMAGE, size: int = 1) -> dict[str, Any]:
    """A request for a server and two volumes: in the stack itself, in a template in a group, or in one that is a text."""
    server = SERVER | {"properties": SERVER["properties"] | {"image": image}}
    disk = resource(DISK["type"], size=size)
    inner = template_of(server=server, a=disk, b=disk | {"depends_on": "a"})
    held = {
        "top": inner["resources"],
        "group": {"it": resource("OS::Heat::ResourceGroup", resource_def=resource("in.yaml"))},
        "text": {"it": resource("OS::Heat::Stack", template=json.dumps(inner))},
    }[place]
    files = FILES | {"in.yaml": json.dumps(inner)}
    return {"template": template_of(**held, **(more or {})), "files": files}


def used(site: OrchestrationHarness, place: str) -> tuple[str, list[bytes], list[bytes]]:
    """A stack, its snapshot, what its volumes held then, and what they hold now."""
    site.make(**placed(place))
    root_of(site, b"then")
    then, taken = _write(site, "then"), _taken(site, "first")
    root_of(site, b"late")
    return taken, then, _write(site, "late")


def volumes_of(site: OrchestrationHarness) -> set[str]:
    """All of the project."""
    return {one["id"] for one in site.call("GET", "/volumes", prefix="/volume/v3").body["volumes"]}


def root_of(site: OrchestrationHarness, data: bytes = b"") -> bytes:
    """What the server's own disk begins with, before this is written there."""
    (root,) = (one for name, one in site.volumes.held.items() if name not in volumes_of(site))
    return _exchange(site, root.contents_id, data)


def server_of(site: OrchestrationHarness) -> tuple[str, str, int]:
    """Its id, its image, and how often it was rebuilt."""
    (name,) = (one["physical_resource_id"] for one in _within(site, SERVER))
    done = site.call("GET", f"/servers/{name}/os-instance-actions").body["instanceActions"]
    return name, site.show(name)["image"]["id"], [one["action"] for one in done].count("rebuild")


def updated(
    site: OrchestrationHarness, method: str, body: Any, status: str = "UPDATE_COMPLETE"
) -> set[str]:
    """Have it updated; names of the volumes that its preview has said would be replaced, and of servers that get an image."""
    told = site.stack(method, f"{site.path()}/preview?show_nested=1", body).body["resource_changes"]
    assert site.stack(method, site.path(), body).status == 202
    made = site.made()
    assert made["stack_status"] == status, made["stack_status_reason"]
    rebuilt = [one for one in told["updated"] if "image" in one["because"]]
    return {one["resource_name"] for one in told["replaced"] + rebuilt}


def forget(site: OrchestrationHarness, taken: str) -> None:
    assert site.stack("DELETE", f"{site.path()}/snapshots/{taken}").status == 204
    site.settle()


def begin(site: OrchestrationHarness, taken: str) -> None:
    assert site.stack("POST", f"{site.path()}/snapshots/{taken}/restore").status == 202


@contextlib.contextmanager
def room_for(site: OrchestrationHarness, volumes: int) -> Iterator[None]:
    def allow(number: int) -> None:
        path, body = f"/os-quota-sets/{PROJECTS['demo']}", {"quota_set": {"volumes": number}}
        assert site.call("PUT", path, body, who="admin", prefix="/volume/v3").status == 200

    allow(volumes)
    try:
        yield
    finally:
        allow(10)


def fail(site: OrchestrationHarness, taken: str, volumes: int) -> None:
    """A restoration that finds room for so many volumes."""
    with room_for(site, volumes):
        begin(site, taken)
        assert site.made()["stack_status"] == "RESTORE_FAILED"


@places
def test_it_brings_the_bytes_back_each_time(site: OrchestrationHarness, place: str) -> None:
    taken, then, _ = used(site, place)
    name = server_of(site)[0]
    for count in (1, 2):
        _restore(site, taken)
        assert (_words(site), root_of(site, b"late")) == (then, b"then")
        same, image, rebuilt = server_of(site)
        assert (same, image == IMAGE, rebuilt) == (name, False, count)
        assert site.stack("GET", f"{site.path()}/template").body == placed(place)["template"]
        _write(site, "late")
    assert len(volumes_of(site)) == 2


@places
@pytest.mark.parametrize("has_gone", [False, True])
def test_updates_leave_alone_what_was_restored(
    site: OrchestrationHarness, place: str, has_gone: bool
) -> None:
    taken, _, _ = used(site, place)
    _restore(site, taken)
    before = _write(site, "since"), _disks(site), server_of(site)
    if has_gone:
        forget(site, taken)
    failing = placed(place, {"bad": for_test(fail=True)}) | {"disable_rollback": False}
    for method, body, status in (
        ("PATCH", {}, "UPDATE"),
        ("PATCH", {"converge": True}, "UPDATE"),
        ("PUT", failing, "ROLLBACK"),
        ("PATCH", {"files": {"note.txt": "b"}}, "UPDATE"),
        ("PUT", placed(place), "UPDATE"),
    ):
        assert updated(site, method, body, f"{status}_COMPLETE") == set()
        assert (_words(site), _disks(site), server_of(site)) == before


@places
def test_a_real_change_is_what_it_always_is(site: OrchestrationHarness, place: str) -> None:
    if OTHER not in site.images.held:
        site.images.add(OTHER)
    taken, then, _ = used(site, place)
    _restore(site, taken)
    forget(site, taken)
    assert updated(site, "PUT", placed(place, image=OTHER, size=2)) == {"server"}
    assert (_words(site), server_of(site)[1:]) == (then, (OTHER, 2))
    assert [one["attributes"]["size"] for one in _within(site, DISK)] == [2, 2]


@places
def test_a_restored_stack_has_snapshots(site: OrchestrationHarness, place: str) -> None:
    first, then, _ = used(site, place)
    _restore(site, first)
    since, second = _write(site, "since"), _taken(site, "second")
    _restore(site, first)
    assert _words(site) == then
    forget(site, first)
    _restore(site, second)
    assert _words(site) == since


@places
@pytest.mark.parametrize("is_repeated", [False, True])
def test_one_that_has_failed_is_finished(
    site: OrchestrationHarness, place: str, is_repeated: bool
) -> None:
    taken, then, _ = used(site, place)
    fail(site, taken, 3)
    if is_repeated:
        _restore(site, taken)
    else:
        assert updated(site, "PATCH", {"files": {}, "environment": {}}) == {"b"}
    assert (_words(site), server_of(site)[2]) == (then, 1 + is_repeated)
    assert len(volumes_of(site)) == 2


@places
def test_another_update_overwrites_nothing_for_one_that_has_failed(
    site: OrchestrationHarness, place: str
) -> None:
    taken, _, late = used(site, place)
    fail(site, taken, 2)
    assert updated(site, "PUT", placed(place)) == set()
    assert updated(site, "PATCH", {}) == set()
    assert _words(site) == late


@places
def test_what_is_missing_after_one_that_has_failed_is_not_empty(
    site: OrchestrationHarness, place: str
) -> None:
    """Whatever else the update changes; but another image is another image."""
    if OTHER not in site.images.held:
        site.images.add(OTHER)
    taken, then, _ = used(site, place)
    site.change(template_of())
    fail(site, taken, 0)
    updated(site, "PUT", placed(place, image=OTHER, size=2))
    assert (_words(site), server_of(site)[1]) == (then, OTHER)
    assert [one["attributes"]["size"] for one in _within(site, DISK)] == [2, 2]


def test_a_member_whose_turn_had_not_come_is_made_of_its_backup(site: OrchestrationHarness) -> None:
    group = resource("OS::Heat::ResourceGroup", count=2, resource_def=DISK)
    site.make(template_of(group=group | {"update_policy": {"batch_create": {}}}))
    then, taken = _write(site, "then"), _taken(site, "first")
    site.change(template_of())
    fail(site, taken, 0)
    updated(site, "PATCH", {})
    assert _words(site) == then


@places
def test_one_that_has_failed_goes_with_its_snapshot(site: OrchestrationHarness, place: str) -> None:
    """A volume that has not come to be takes nobody's place then."""
    taken, _, late = used(site, place)
    disks = _disks(site)
    begin(site, taken)
    site.look()
    for made in _disks(site) - disks:
        path, body = f"/volumes/{made}/action", {"os-reset_status": {"status": "error"}}
        site.settle()
        assert site.call("POST", path, body, who="admin", prefix="/volume/v3").status == 202
    assert site.made()["stack_status"] == "RESTORE_FAILED"
    forget(site, taken)
    assert updated(site, "PATCH", {}) == set()
    assert (_words(site), volumes_of(site)) == (late, disks)


@places
def test_it_outlives_its_process(site: OrchestrationHarness, place: str) -> None:
    taken, then, _ = used(site, place)
    begin(site, taken)
    deaths = 0
    while site.row()["status"] == "IN_PROGRESS":
        site.steps.count, site.steps.die_at = 0, 1 + deaths % 7
        try:
            site.look()
        except Killed:
            deaths += 1
        site.steps.die_at = -1
        site.settle()
        site.pass_time(1)
    assert (site.seen_stack()["stack_status"], deaths > 3) == ("RESTORE_COMPLETE", True)
    assert (_words(site), server_of(site)[2], len(volumes_of(site))) == (then, 1, 2)


def cancel(site: OrchestrationHarness, how: str) -> str:
    """Its status in the end."""
    assert site.stack("POST", f"{site.path()}/actions", {how: None}).status == 200
    return str(site.made()["stack_status"])


def half(site: OrchestrationHarness, taken: str) -> None:
    """A restoration has made the first volume, and begun with the second."""
    begin(site, taken)
    site.look()
    site.settle()
    site.look()
    assert len(volumes_of(site)) == 4


@places
def test_one_that_is_cancelled_goes_back(site: OrchestrationHarness, place: str) -> None:
    taken, _, late = used(site, place)
    disks = _disks(site)
    half(site, taken)
    assert cancel(site, "cancel_update") == "ROLLBACK_COMPLETE"
    assert updated(site, "PATCH", {}) == set()
    assert (_words(site), volumes_of(site)) == (late, disks)


@places
def test_one_that_is_stopped_can_be_finished(site: OrchestrationHarness, place: str) -> None:
    taken, then, _ = used(site, place)
    half(site, taken)
    assert cancel(site, "cancel_without_rollback") == "RESTORE_FAILED"
    assert updated(site, "PATCH", {}) == set()
    assert (_words(site), root_of(site), len(volumes_of(site))) == (then, b"then", 2)


def test_a_group_keeps_its_members_when_one_is_cancelled(site: OrchestrationHarness) -> None:
    """Nor does an alarm go on with one that was stopped."""
    group = resource("OS::Heat::AutoScalingGroup", min_size=1, max_size=3, resource=DISK)
    given: Any = {"auto_scaling_group_id": {"get_resource": "group"}, "scaling_adjustment": 1}
    up = resource("OS::Heat::ScalingPolicy", adjustment_type="change_in_capacity", **given)
    site.make(template_of(group=group, up=up))
    taken, signal = _taken(site, "first"), f"{site.path()}/resources/up/signal"
    site.stack("POST", signal, {})
    site.finish()
    late = _write(site, "late")
    begin(site, taken)
    site.look()
    assert cancel(site, "cancel_update") == "ROLLBACK_COMPLETE"
    assert (_words(site), len(late)) == (late, 2)
    begin(site, taken)
    assert cancel(site, "cancel_without_rollback") == "RESTORE_FAILED"
    site.stack("POST", signal, {})
    assert (site.made()["stack_status"], _words(site)) == ("RESTORE_FAILED", late)


@places
@pytest.mark.parametrize("how", ["cancel_update", "cancel_without_rollback"])
def test_a_snapshot_can_be_cancelled(site: OrchestrationHarness, place: str, how: str) -> None:
    """It goes with what it has made, and the next one asks all."""
    site.make(**placed(place, {"slow": slow(50, action="snapshot")}))
    made = site.stack("POST", f"{site.path()}/snapshots", {}).body["id"]
    site.look()
    assert cancel(site, how) == "SNAPSHOT_FAILED"
    assert site.stack("POST", f"{site.path()}/snapshots/{made}/restore").status == 400
    site.settle()
    forget(site, made)
    assert _backups(site) == []
    _taken(site, "second")


@pytest.mark.parametrize("is_within", [False, True])
@pytest.mark.parametrize("looks", range(1, 4))
def test_a_server_has_its_volume_again_when_one_is_cancelled(
    site: OrchestrationHarness, is_within: bool, looks: int
) -> None:
    ends: Any = {"instance_uuid": {"get_resource": "server"}, "volume_id": {"get_resource": "a"}}
    plug = resource("OS::Cinder::VolumeAttachment", **ends)
    template = template_of(server=SERVER, a=DISK, plug=plug)
    if is_within:
        template = template_of(it=resource("OS::Heat::Stack", template=json.dumps(template)))
    site.make(template)
    taken, disks = _taken(site, "first"), _disks(site)
    begin(site, taken)
    for _ in range(looks):
        site.settle()
        site.look()
    assert cancel(site, "cancel_update") == "ROLLBACK_COMPLETE"
    attached = site.show(server_of(site)[0])["os-extended-volumes:volumes_attached"]
    assert {one["id"] for one in attached} == volumes_of(site) == disks


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_any_update_that_goes_back_gives_a_volume_within_back(
    site: OrchestrationHarness, is_cancelled: bool
) -> None:
    def around(**resources: Any) -> dict[str, Any]:
        text = json.dumps(template_of(**resources))
        return template_of(it=resource("OS::Heat::Stack", template=text))

    site.make(around(disk=DISK))
    held, disks = _write(site, "then"), _disks(site)
    last = slow(50) if is_cancelled else for_test("disk", fail=True)
    template = around(disk=resource(DISK["type"], size=1, image=IMAGE), last=last)
    site.stack("PUT", site.path(), {"template": template, "disable_rollback": False})
    site.look()
    status = cancel(site, "cancel_update") if is_cancelled else site.made()["stack_status"]
    assert (status, _words(site), volumes_of(site)) == ("ROLLBACK_COMPLETE", held, disks)
