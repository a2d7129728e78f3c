"""Snapshots of stacks: images of their servers and backups of their volumes, and a stack that is what it was."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.compute_harness import IMAGE, NETWORK, PROJECTS
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    slow,
    template_of,
)
from tests.unit.stackd.test_neighbours import Away


def test_a_stack_is_what_it_was(site: OrchestrationHarness) -> None:
    """Its server has the disk that it had then, its volume comes from its backup; what came later has gone."""
    given = {"flavor": "f1", "image": IMAGE, "networks": [{"network": NETWORK}]}
    server, disk = resource("OS::Nova::Server", **given), resource("OS::Cinder::Volume", size=1)
    site.make(template_of(server=server, disk=disk, word=for_test(value="a")))
    before = site.resources()
    reply = site.stack("POST", f"{site.path()}/snapshots", {"name": "first"})
    assert reply.status == 200, reply
    path = f"{site.path()}/snapshots/{reply.body['id']}"
    assert site.made()["stack_status"] == "SNAPSHOT_COMPLETE"
    shown = site.stack("GET", path).body["snapshot"]
    assert (shown["name"], shown["status"]) == ("first", "COMPLETE")
    site.change(template_of(server=server, word=for_test(value="b"), more=for_test()))
    assert site.stack("POST", f"{path}/restore").status == 202
    restored = site.made()
    assert restored["stack_status"] == "RESTORE_COMPLETE", restored["stack_status_reason"]
    after = site.resources()
    assert after.keys() == before.keys()
    assert after["word"]["attributes"]["output"] == "a"
    name = after["server"]["physical_resource_id"]
    assert name == before["server"]["physical_resource_id"]
    held: Any = shown["data"]["resources"]["server"]["resource_data"]["snapshot"]
    assert site.show(name)["image"]["id"] == held["id"]
    assert site.delete() == "DELETE_COMPLETE"
    assert site.call("GET", "/backups", prefix="/volume/v3").body["backups"] == []
    assert site.call("GET", f"/images/{held['id']}", prefix="/image/v2").status == 404


def _taken(site: OrchestrationHarness, name: str, status: str = "COMPLETE") -> str:
    """A snapshot of the stack `one`; its id."""
    made = site.stack("POST", f"{site.path()}/snapshots", {"name": name}).body["id"]
    assert site.made()["stack_status"] == f"SNAPSHOT_{status}"
    return str(made)


def _backups(site: OrchestrationHarness) -> list[str]:
    found = site.call("GET", "/backups", prefix="/volume/v3").body["backups"]
    return [str(one["id"]) for one in found]


def test_a_snapshot_that_fails_takes_nothing_from_the_one_before(
    site: OrchestrationHarness,
) -> None:
    quota = f"/os-quota-sets/{PROJECTS['demo']}"
    site.make(template_of(disk=resource("OS::Cinder::Volume", size=1)))
    _taken(site, "first")
    before = _backups(site)

    def allow(number: int) -> None:
        body = {"quota_set": {"backups": number}}
        assert site.call("PUT", quota, body, who="admin", prefix="/volume/v3").status == 200

    allow(1)
    try:
        failed = _taken(site, "second", "FAILED")
    finally:
        allow(10)
    assert site.stack("DELETE", f"{site.path()}/snapshots/{failed}").status == 204
    site.settle()
    assert _backups(site) == before
    assert len(before) == 1


def test_a_volume_of_which_there_is_no_backup_is_no_success(site: OrchestrationHarness) -> None:
    """One that a change has failed of is there, with all that it holds, and was not asked."""
    site.make(template_of(disk=resource("OS::Cinder::Volume", size=1)))
    grown = site.change(template_of(disk=resource("OS::Cinder::Volume", size=100_000)))
    assert grown["stack_status"] == "UPDATE_FAILED"
    _taken(site, "first", "FAILED")
    assert _backups(site) == []


def test_what_an_adopted_stack_is_said_to_have_made_is_not_removed(
    site: OrchestrationHarness,
) -> None:
    """Whoever keeps a stack, others of the project may say what is in it: nothing is removed with that one's rights."""
    path = "/compute/v2.1/os-keypairs"
    line = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHyaJHvS8GkyNLuKR0oj6b2dqTUV0pW1xWFKmFHbVn2a a@b"
    body = {"keypair": {"name": "mine", "public_key": line}}
    assert site.call("POST", "/os-keypairs", body).status == 201
    held = {"path": path, "id": "mine", "property": "image", "instead_of": []}
    kind = "OS::Heat::None"
    one = {"type": kind, "resource_id": "x", "resource_data": {"snapshot": held}}
    told = {"template": template_of(a=resource(kind)), "resources": {"a": one}}
    asked = {"stack_name": "one", "adopt_stack_data": json.dumps(told)}
    assert site.stack("POST", "/stacks", asked, who="demo:admin").status == 201
    assert site.made()["stack_status"] == "ADOPT_COMPLETE"
    _taken(site, "first")
    assert site.delete() == "DELETE_COMPLETE"
    assert site.call("DELETE", "/os-keypairs/mine").status == 204


@pytest.mark.parametrize(
    "template",
    [
        {"Resources": {"disk": {"Type": "OS::Cinder::Volume", "Properties": {"size": 1}}}},
        template_of(disk=resource("AWS::EC2::Volume", Size=1, AvailabilityZone="nova")),
        template_of(
            server=resource(
                "OS::Nova::Server",
                flavor="f1",
                networks=[{"network": NETWORK}],
                block_device_mapping_v2=[
                    {"image": IMAGE, "volume_size": 1, "delete_on_termination": True}
                ],
            )
        ),
        template_of(
            group=resource(
                "OS::Heat::ResourceGroup",
                resource_def=resource("AWS::EC2::Volume", Size=1, AvailabilityZone="nova"),
            )
        ),
    ],
)
def test_what_could_not_be_had_back_is_not_taken(site: OrchestrationHarness, template: Any) -> None:
    site.make(template)
    assert site.stack("POST", f"{site.path()}/snapshots", {}).status == 501
    assert _backups(site) == []


DISK = resource("OS::Cinder::Volume", size=1)
SERVER = resource("OS::Nova::Server", flavor="f1", image=IMAGE, networks=[{"network": NETWORK}])


def _within(site: OrchestrationHarness, kind: dict[str, Any]) -> list[dict[str, Any]]:
    """Resources of a type, however deep."""
    path = f"{site.path()}/resources?nested_depth=5&with_detail=1&type={kind['type']}"
    return list(site.stack("GET", path).body["resources"])


def _disks(site: OrchestrationHarness) -> set[str]:
    return {one["physical_resource_id"] for one in _within(site, DISK)}


def _exchange(site: OrchestrationHarness, volume_id: str, data: bytes = b"") -> bytes:
    """What a volume begins with, before this is written there."""

    async def exchange() -> bytes:
        disk = await site.volumes.engine.attach(volume_id, "test")
        found = bytes(await disk.read(0, 16))
        if data:
            await disk.write(0, data.ljust(16, b"\0"))
        await disk.close()
        return found.rstrip(b"\0")

    found: bytes = site.run(exchange())
    return found


def _words(site: OrchestrationHarness) -> list[bytes]:
    """What its volumes hold."""
    return sorted(_exchange(site, one) for one in _disks(site))


def _write(site: OrchestrationHarness, word: str) -> list[bytes]:
    """Something else into each of its volumes; what they hold then."""
    for number, one in enumerate(sorted(_disks(site))):
        _exchange(site, one, f"{word} {number}".encode())
    return _words(site)


def _restore(site: OrchestrationHarness, snapshot: str) -> None:
    assert site.stack("POST", f"{site.path()}/snapshots/{snapshot}/restore").status == 202
    restored = site.made()
    assert restored["stack_status"] == "RESTORE_COMPLETE", restored["stack_status_reason"]


@pytest.mark.parametrize("has_gone", [False, True])
def test_all_within_is_what_it_was(site: OrchestrationHarness, has_gone: bool) -> None:
    """Each member of one template has its own backup."""
    group = resource("OS::Heat::ResourceGroup", count=2, resource_def=resource("in.yaml"))
    here = {"context": {"region_name": "RegionOne"}}
    text = resource("OS::Heat::Stack", template=json.dumps(template_of(server=SERVER)), **here)
    files = {"in.yaml": json.dumps(template_of(disk=DISK))}
    site.make(template_of(group=group, text=text), files=files)
    then, first = _write(site, "then"), _taken(site, "first")
    backups = sorted(_backups(site))
    assert len(backups) == 2
    if has_gone:
        site.change(template_of())
    _restore(site, first)
    assert _words(site) == then
    (server,) = _within(site, SERVER)
    image = site.show(server["physical_resource_id"])["image"]["id"]
    assert image != IMAGE
    disks = _disks(site)
    assert site.stack("PATCH", site.path(), {"converge": True, "files": {}}).status == 202
    assert (site.made()["stack_status"], _disks(site)) == ("UPDATE_COMPLETE", disks)
    second = _taken(site, "second")
    assert site.stack("DELETE", f"{site.path()}/snapshots/{second}").status == 204
    site.settle()
    assert sorted(_backups(site)) == backups
    assert site.delete() == "DELETE_COMPLETE"
    assert _backups(site) == []
    assert site.call("GET", f"/images/{image}", prefix="/image/v2").status == 404


def test_a_group_has_the_members_that_it_had(site: OrchestrationHarness) -> None:
    """Whatever its policies did since; one that leaves afterwards and comes again needs no backup."""
    group = resource("OS::Heat::AutoScalingGroup", min_size=1, max_size=3, resource=DISK)
    given: Any = {"auto_scaling_group_id": {"get_resource": "group"}}
    given["adjustment_type"] = "change_in_capacity"
    policies = {
        name: resource("OS::Heat::ScalingPolicy", scaling_adjustment=step, **given)
        for name, step in (("up", 1), ("down", -1))
    }

    def scale(name: str) -> None:
        assert site.stack("POST", f"{site.path()}/resources/{name}/signal", {}).status == 200
        assert site.made()["stack_status"] == "UPDATE_COMPLETE"

    site.make(template_of(group=group, **policies))
    scale("up")
    then, first = _write(site, "then"), _taken(site, "first")
    scale("down")
    _restore(site, first)
    assert _words(site) == then
    assert len(_disks(site)) == 2
    assert site.stack("DELETE", f"{site.path()}/snapshots/{first}").status == 204
    scale("down")
    stays = _disks(site)
    scale("up")
    assert stays < _disks(site)
    assert _words(site)[0] == b""


def test_a_snapshot_that_is_broken_off_leaves_no_backup(site: OrchestrationHarness) -> None:
    """A stack within does not go on with it while that around it is being deleted."""
    inner = template_of(first=slow(5, action="snapshot"), disk=DISK | {"depends_on": "first"})
    last = slow(60, action="delete", depends_on="inner")
    site.make(template_of(inner=resource("OS::Heat::Stack", template=json.dumps(inner)), last=last))
    assert site.stack("POST", f"{site.path()}/snapshots", {}).status == 200
    site.look()
    assert site.delete() == "DELETE_COMPLETE"
    assert _backups(site) == []


def test_a_stack_within_has_no_snapshot_of_its_own(site: OrchestrationHarness) -> None:
    site.make(template_of(group=resource("OS::Heat::ResourceGroup", resource_def=DISK)))
    inner = site.resources()["group"]["physical_resource_id"]
    assert site.stack("POST", f"/stacks/{inner}/{inner}/snapshots", {}).status == 409
    assert site.stack("GET", f"/stacks/{inner}/{inner}/snapshots").body == {"snapshots": []}


@pytest.mark.parametrize(
    "given", [{"size": 1, "imageRef": IMAGE}, {"if": [True, {"size": 1, "image": IMAGE}, {}]}]
)
def test_a_server_boots_from_its_volume_again(site: OrchestrationHarness, given: Any) -> None:
    """However the template says what that is made of."""
    disks = [{"volume_id": {"get_resource": "disk"}}]
    server = resource(
        SERVER["type"], flavor="f1", networks=[{"network": NETWORK}], block_device_mapping_v2=disks
    )
    site.make(template_of(server=server, disk=DISK | {"properties": given}))
    first, disks = _taken(site, "first"), _disks(site)
    _restore(site, first)
    shown = site.show(site.resources()["server"]["physical_resource_id"])
    attached = {one["id"] for one in shown["os-extended-volumes:volumes_attached"]}
    assert disks != _disks(site) == attached


def test_a_volume_that_was_grown_by_hand_comes_back(site: OrchestrationHarness) -> None:
    site.make(template_of(disk=DISK))
    path, body = f"/volumes/{_disks(site).pop()}/action", {"os-extend": {"new_size": 2}}
    assert site.call("POST", path, body, prefix="/volume/v3").status == 202
    site.settle()
    _restore(site, _taken(site, "first"))
    assert site.resources()["disk"]["attributes"]["size"] == 2


def test_a_snapshot_stays_while_it_is_restored(site: OrchestrationHarness) -> None:
    site.make(template_of(disk=DISK))
    path = f"{site.path()}/snapshots/{_taken(site, 'first')}"
    assert site.stack("POST", f"{path}/restore").status == 202
    assert site.stack("DELETE", path).status == 409
    assert site.made()["stack_status"] == "RESTORE_COMPLETE"


def test_a_snapshot_for_which_a_service_never_answered_has_failed(
    site: OrchestrationHarness,
) -> None:
    site.make(template_of(disk=DISK), timeout_mins=5)
    site.service.apps.add(Away("/volume", 503))  # type: ignore[arg-type]
    try:
        _taken(site, "first", "FAILED")
    finally:
        site.service.apps.add(site.apps["/volume"])


def test_a_snapshot_ends_when_who_keeps_its_stack_has_left(site: OrchestrationHarness) -> None:
    """With the backups that it has made."""
    site.make(template_of(disk=DISK, last=slow(50, action="snapshot")))
    made = site.stack("POST", f"{site.path()}/snapshots", {}).body["id"]
    site.look()
    site.left.add(site.row()["user_id"])
    assert site.made()["stack_status"] == "SNAPSHOT_FAILED"
    site.left.clear()
    assert site.stack("DELETE", f"{site.path()}/snapshots/{made}").status == 204
    site.settle()
    assert _backups(site) == []
