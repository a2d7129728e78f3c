"""Whatever a stack is in the middle of, it can be deleted; what was asked last is what happens."""

from __future__ import annotations

import pytest

from core.sql import rows
from stackd.db.stacks import RESOURCES
from stackd.engine.converge import ConvergePass
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    slow,
    template_of,
)


def begin(site: OrchestrationHarness, template: object, **body: object) -> None:
    """Ask for a stack, and look at it for the first time."""
    asked = {"stack_name": "one", "template": template, **body}
    assert site.stack("POST", "/stacks", asked).status == 201
    site.look()


@pytest.mark.parametrize("after", [{"template": template_of(b=for_test())}, None])
def test_a_look_that_began_before_changes_nothing(
    site: OrchestrationHarness, after: object
) -> None:
    """Neither goes a failed stack back that has been deleted meanwhile, nor does a cancelled update take anything away."""
    begin(site, template_of(a=slow(5, fail=True)), disable_rollback=False)
    if after is not None:
        site.finish()
        site.change(template_of(a=for_test()))
        site.stack("PUT", site.path(), after)
    site.env.advance(10)
    old = site.row()
    if after is None:
        site.stack("DELETE", site.path())
    else:
        site.stack("POST", f"{site.path()}/actions", {"cancel_update": None})
    wanted = site.row()
    assert site.run(ConvergePass(site.stackd, old).at_all())
    assert site.row() == wanted
    status = "DELETE_COMPLETE" if after is None else "ROLLBACK_COMPLETE"
    assert site.made()["stack_status"] == status


def test_resources_that_need_each_other_by_two_templates_go(site: OrchestrationHarness) -> None:
    site.make(template_of(a=for_test("b"), b=for_test()))
    worse = template_of(
        a=for_test(update_replace=True, value="n"), b=for_test("a", fail=True, value="n")
    )
    assert site.change(worse)["stack_status"] == "UPDATE_FAILED"
    assert site.delete() == "DELETE_COMPLETE"


def test_a_handle_that_is_none_keeps_nobody(site: OrchestrationHarness) -> None:
    condition = resource("OS::Heat::WaitCondition", handle="a/b", timeout=5)
    assert site.make(template_of(w=condition))["stack_status"] == "CREATE_FAILED"
    assert site.delete() == "DELETE_COMPLETE"


def test_a_failure_waits_for_nobody_who_only_waits(site: OrchestrationHarness) -> None:
    """Not even in stacks within; what was being done there goes on when somebody asks for more."""
    wait = slow(3000)
    group = resource("OS::Heat::ResourceGroup", resource_def=wait)
    begun_us = site.env.wall_us()
    shown = site.make(template_of(bad=for_test(fail=True), wait=wait, group=group))
    assert shown["stack_status"] == "CREATE_FAILED"
    assert "resources.bad" in shown["stack_status_reason"]
    assert site.env.wall_us() - begun_us < 60_000_000
    every = site.stack("GET", "/stacks?show_nested=1").body["stacks"]
    assert {one["stack_status"] for one in every} == {"CREATE_FAILED"}


def test_a_removal_that_does_not_end_is_a_failure_that_can_be_tried_again(
    site: OrchestrationHarness,
) -> None:
    """A minute is all that this stack takes."""
    one = slow(300, action="delete")
    group = resource("OS::Heat::ResourceGroup", count=1, resource_def=one)
    site.make(template_of(group=group), timeout_mins=1)
    assert site.delete() == "DELETE_FAILED"
    assert "resources.group" in site.seen_stack()["stack_status_reason"]
    site.env.advance(300)
    assert site.delete() == "DELETE_COMPLETE"


def test_what_is_in_a_group_has_its_own_time_to_go(site: OrchestrationHarness) -> None:
    """However long ago it was made."""
    one = slow(30, action="delete")
    site.make(template_of(group=resource("OS::Heat::ResourceGroup", count=1, resource_def=one)))
    site.env.advance(100_000)
    assert site.delete() == "DELETE_COMPLETE"


def test_a_volume_that_is_still_being_made_is_waited_for(site: OrchestrationHarness) -> None:
    """Its service refuses to delete it until it is there, which is no failure."""
    begin(site, template_of(disk=resource("OS::Cinder::Volume", size=1)))
    site.stack("DELETE", site.path())
    site.look()
    assert site.row()["status"] == "IN_PROGRESS"
    assert site.made()["stack_status"] == "DELETE_COMPLETE"


def test_a_refusal_is_told_from_where_it_began(site: OrchestrationHarness) -> None:
    """A volume with a snapshot stays, and so does the stack until the snapshot has gone."""
    volumes = "/volume/v3"
    disk = resource("OS::Cinder::Volume", size=1)
    site.make(template_of(group=resource("OS::Heat::ResourceGroup", count=1, resource_def=disk)))
    (volume,) = site.call("GET", "/volumes", prefix=volumes).body["volumes"]
    body = {"snapshot": {"volume_id": volume["id"]}}
    made = site.call("POST", "/snapshots", body, prefix=volumes).body["snapshot"]
    site.settle()
    assert site.delete() == "DELETE_FAILED"
    reason = site.seen_stack()["stack_status_reason"]
    assert "resources.group: Resource DELETE failed: resources.0: " in reason
    site.call("DELETE", f"/snapshots/{made['id']}", prefix=volumes)
    site.settle()
    assert site.delete() == "DELETE_COMPLETE"


def test_no_more_resources_than_a_stack_may_have(site: OrchestrationHarness) -> None:
    """Those of all stacks within count."""
    template = template_of(a=resource("OS::Heat::ResourceGroup", resource_def=for_test()))
    site.make(template)

    async def fill() -> None:
        async with site.database.write() as db:
            first, *_ = await rows.fetch_all(db, RESOURCES.select())
            copies = [{**first, "id": str(number), "replaced": True} for number in range(1998)]
            await rows.insert_all(db, RESOURCES, copies)

    async def empty() -> None:
        async with site.database.write() as db:
            await rows.delete(db, RESOURCES, RESOURCES.c.replaced)

    site.run(fill())
    template["resources"]["b"] = for_test()
    site.stack("PUT", site.path(), {"template": template})
    site.look()
    site.run(empty())
    assert "Maximum resources per stack exceeded" in site.made()["stack_status_reason"]
