"""What is done once with every resource of a stack: check, suspend, resume."""

from __future__ import annotations

from tests.support.compute_harness import IMAGE, NETWORK
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    template_of,
)


def act(site: OrchestrationHarness, action: str, name: str = "one") -> str:
    """The stack's status after an action."""
    reply = site.stack("POST", f"{site.path(name)}/actions", {action: None})
    assert reply.status == 200, reply
    return str(site.made(name)["stack_status"])


def test_servers_are_suspended_and_resumed(site: OrchestrationHarness) -> None:
    """Those in groups, too. A stack that sleeps is not updated, and grows by no alarm."""
    server = resource("OS::Nova::Server", flavor="f1", image=IMAGE, networks=[{"network": NETWORK}])
    group = resource("OS::Heat::ResourceGroup", count=1, resource_def=server)
    template = template_of(group=group, after=for_test("group"))
    site.make(template)
    assert act(site, "suspend") == "SUSPEND_COMPLETE"
    (one,) = site.call("GET", "/servers/detail").body["servers"]
    assert one["status"] == "SUSPENDED"
    assert site.stack("PUT", site.path(), {"template": template}).status == 400
    assert act(site, "resume") == "RESUME_COMPLETE"
    assert site.status(one["id"]) == "ACTIVE"
    assert site.change(template)["stack_status"] == "UPDATE_COMPLETE"
    assert [row["id"] for row in site.call("GET", "/servers").body["servers"]] == [one["id"]]


def test_a_stack_that_sleeps_is_not_restored(site: OrchestrationHarness) -> None:
    """It would fail at its server, and then no resumption would wake that."""
    server = resource("OS::Nova::Server", flavor="f1", image=IMAGE, networks=[{"network": NETWORK}])
    site.make(template_of(server=server))
    taken = site.stack("POST", f"{site.path()}/snapshots", {"name": "first"}).body["id"]
    assert site.made()["stack_status"] == "SNAPSHOT_COMPLETE"
    path = f"{site.path()}/snapshots/{taken}/restore"
    assert act(site, "suspend") == "SUSPEND_COMPLETE"
    assert site.stack("POST", path).status == 400
    assert act(site, "resume") == "RESUME_COMPLETE"
    assert site.stack("POST", path).status == 202
    assert site.made()["stack_status"] == "RESTORE_COMPLETE"


def test_in_a_group_only_what_is_not_well_is_replaced(site: OrchestrationHarness) -> None:
    """Whether it has never been made, or has gone since; unless the whole group is marked."""
    group = resource("OS::Heat::ResourceGroup", count=3, resource_def=for_test(fail="%index%"))
    template = template_of(group=group)
    assert site.make(template)["stack_status"] == "CREATE_FAILED"

    def members() -> dict[str, str]:
        held = site.stack("GET", f"{site.path()}/resources?nested_depth=1").body["resources"]
        return {one["resource_name"]: one["physical_resource_id"] for one in held}

    before = members()
    group["properties"]["resource_def"] = for_test()
    assert site.change(template)["stack_status"] == "UPDATE_COMPLETE"
    after = members()
    assert {name for name in before if before[name] == after[name]} == {"group", "0"}
    path = f"{site.path()}/resources/group"
    assert site.stack("PATCH", path, {"mark_unhealthy": True}).status == 200
    assert site.change(template)["stack_status"] == "UPDATE_COMPLETE"
    assert not members().items() & after.items()


def test_a_check_finds_what_has_gone_and_an_update_makes_it_again(
    site: OrchestrationHarness,
) -> None:
    template = template_of(disk=resource("OS::Cinder::Volume", size=1), other=for_test())
    site.make(template)
    assert act(site, "check") == "CHECK_COMPLETE"
    before = site.resources()
    site.call("DELETE", f"/volumes/{before['disk']['physical_resource_id']}", prefix="/volume/v3")
    site.settle()
    assert act(site, "check") == "CHECK_FAILED"
    assert "resources.disk" in site.seen_stack()["stack_status_reason"]
    assert site.change(template)["stack_status"] == "UPDATE_COMPLETE"
    after = site.resources()
    same = [
        name
        for name in after
        if after[name]["physical_resource_id"] == before[name]["physical_resource_id"]
    ]
    assert same == ["other"]
