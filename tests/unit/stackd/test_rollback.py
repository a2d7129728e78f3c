"""A stack that goes back has what it had before, and not something like it."""

from __future__ import annotations

from typing import Any

import pytest

from core.sql import rows
from core.sql.rows import Row
from stackd.db import stacks
from tests.support.compute_harness import IMAGE, NETWORK
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    slow,
    template_of,
)


def physical(site: OrchestrationHarness) -> dict[str, str]:
    """What each resource stands for."""
    return {name: one["physical_resource_id"] for name, one in site.resources().items()}


def test_what_was_to_be_replaced_stays(site: OrchestrationHarness) -> None:
    """A volume of another zone is another volume; the first is there until all has gone well."""

    def template(description: str, *, fail: bool) -> dict[str, Any]:
        disk = resource("OS::Cinder::Volume", size=1, metadata={"a": description})
        thing = for_test(value=description, update_replace=fail)
        return template_of(disk=disk, thing=thing, last=for_test(["disk", "thing"], fail=fail))

    site.make(template("a", fail=False), disable_rollback=False)
    before = physical(site)
    assert site.change(template("b", fail=True))["stack_status"] == "ROLLBACK_COMPLETE"
    assert physical(site) == before


def test_an_update_that_waits_can_be_cancelled_at_once(site: OrchestrationHarness) -> None:
    """Also when it waits for a guest, in a stack within: nobody has to wait until that takes too long."""
    handle = resource("OS::Heat::WaitConditionHandle")
    reference = {"get_resource": "handle"}

    def template(count: int) -> dict[str, Any]:
        wait = resource("OS::Heat::WaitCondition", handle=reference, timeout=3000, count=count)
        return template_of(handle=handle, wait=wait, last=for_test("wait", value=str(count)))

    site.make(template(0))
    site.stack("PUT", site.path(), {"template": template(1)})
    site.look()
    begun_us = site.env.wall_us()
    site.stack("POST", f"{site.path()}/actions", {"cancel_update": None})
    assert site.made()["stack_status"] == "ROLLBACK_COMPLETE"
    assert site.env.wall_us() - begun_us < 60_000_000
    assert {one["resource_status"] for one in site.resources().values()} <= {
        "CREATE_COMPLETE",
        "UPDATE_COMPLETE",
    }


def test_the_last_of_several_updates_counts(site: OrchestrationHarness) -> None:
    """One need not wait for the other; a failure goes back to what was whole before all of them."""
    site.make(template_of(a=for_test(value="1")), disable_rollback=False)
    for value, more in (("2", {"b": slow(3000)}), ("3", {"c": for_test()})):
        body = {"template": template_of(a=for_test(value=value), **more)}
        assert site.stack("PUT", site.path(), body).status == 202
        site.look()
    assert site.made()["stack_status"] == "UPDATE_COMPLETE"
    assert site.resources().keys() == {"a", "c"}
    for more in ({"d": slow(3000)}, {"e": for_test(fail=True)}):
        site.stack("PUT", site.path(), {"template": template_of(a=for_test(value="4"), **more)})
        site.look()
    assert site.made()["stack_status"] == "ROLLBACK_COMPLETE"
    held = site.resources()
    assert held.keys() == {"a", "c"}
    assert held["a"]["attributes"]["output"] == "3"


def test_rollback_returns_the_port_to_the_original_server(site: OrchestrationHarness) -> None:
    """The server survives, and so does its root disk."""

    def template(user_data: str, *, fail: bool) -> dict[str, Any]:
        port = resource("OS::Neutron::Port", network=NETWORK)
        networks = [{"port": {"get_resource": "port"}}]
        given = {"flavor": "f1", "image": IMAGE, "user_data": user_data, "networks": networks}
        server = resource("OS::Nova::Server", **given)
        return template_of(port=port, server=server, last=for_test("server", fail=fail))

    site.make(template("a", fail=False), disable_rollback=False)
    before = physical(site)
    port = before["port"]
    assert site.change(template("b", fail=True))["stack_status"] == "ROLLBACK_COMPLETE"
    after = physical(site)
    assert (after["port"], after["server"]) == (port, before["server"])
    path = f"/servers/{after['server']}/os-interface"
    (held,) = site.call("GET", path).body["interfaceAttachments"]
    assert held["port_id"] == port
    assert len(site.call("GET", "/servers").body["servers"]) == 1


def test_what_somebody_has_removed_by_hand_is_made_again(site: OrchestrationHarness) -> None:
    """When an update finds out."""

    def template(name: str) -> dict[str, Any]:
        return template_of(net=resource("OS::Neutron::Net", name=name))

    site.make(template("a"))
    path = f"/networks/{physical(site)['net']}"
    assert site.call("DELETE", path, prefix="/network/v2.0").status == 204
    assert site.change(template("b"))["stack_status"] == "UPDATE_COMPLETE"
    shown = site.call("GET", f"/networks/{physical(site)['net']}", prefix="/network/v2.0")
    assert shown.body["network"]["name"] == "b"


def test_what_somebody_has_changed_by_hand_is_put_right(site: OrchestrationHarness) -> None:
    """When an update is told to converge, also in stacks within; others leave it."""
    inner = resource("OS::Neutron::Net", name="a%index%")
    group = resource("OS::Heat::ResourceGroup", resource_def=inner)
    template = template_of(net=resource("OS::Neutron::Net", name="b"), group=group)

    def names() -> set[str]:
        shown = site.call("GET", "/networks", prefix="/network/v2.0").body["networks"]
        return {one["name"] for one in shown} - {"private", "outer"}

    site.make(template)
    ids = [
        one["id"] for one in site.call("GET", "/networks", prefix="/network/v2.0").body["networks"]
    ]
    for name in ids:
        site.call("PUT", f"/networks/{name}", {"network": {"name": "x"}}, prefix="/network/v2.0")
    assert site.change(template)["stack_status"] == "UPDATE_COMPLETE"
    assert names() == {"x"}
    assert site.change(template, converge=True)["stack_status"] == "UPDATE_COMPLETE"
    assert names() == {"a0", "b"}


def test_a_quota_that_is_reached_half_way_leaves_nothing(site: OrchestrationHarness) -> None:
    """Its service's own words are the reason."""
    many = {f"d{number}": resource("OS::Cinder::Volume", size=1) for number in range(12)}
    shown = site.make(template_of(**many), disable_rollback=False)
    assert shown["stack_status"] == "ROLLBACK_COMPLETE"
    assert site.call("GET", "/volumes", prefix="/volume/v3").body["volumes"] == []
    path = f"{site.path()}/events"
    reasons = [one["resource_status_reason"] for one in site.stack("GET", path).body["events"]]
    assert any("VolumeLimitExceeded" in one or "quota" in one.lower() for one in reasons)
    assert site.row()["action"] == stacks.ROLLBACK


CHAIN = {f"c{n}": {"not": f"c{n - 1}"} if n else {"equals": ["a", "a"]} for n in range(2000)}


@pytest.mark.parametrize(
    ("odd", "reason"),
    [
        ({"heat_template_version": "2001-01-01"}, "2001-01-01"),
        ({"conditions": CHAIN}, "RecursionError"),
    ],
)
def test_a_template_that_cannot_be_worked_with_is_a_failure(
    site: OrchestrationHarness, odd: dict[str, Any], reason: str
) -> None:
    """An older version took it, or it just passed where it was checked: the stack ends, and goes back if it can."""

    async def store(row: Row) -> None:
        wanted = {**row["wanted"], "template": {**row["wanted"]["template"], **odd}}
        async with site.database.write() as db:
            await rows.update(db, stacks.TABLE, row["id"], {"wanted": wanted})

    template = template_of(one={**for_test(), "condition": "c1999"})
    template["conditions"] = {"c1999": {"equals": ["a", "a"]}}
    body = {"stack_name": "one", "template": template}
    assert site.stack("POST", "/stacks", body).status == 201
    site.run(store(site.row()))
    site.finish()
    row = site.row()
    assert (row["action"], row["status"]) == ("CREATE", "FAILED")
    assert reason in row["reason"]

    assert site.change(template)["stack_status"] == "UPDATE_COMPLETE"
    again = {"template": {**template, "description": "b"}, "disable_rollback": False}
    assert site.stack("PUT", site.path(), again).status == 202
    site.run(store(site.row()))
    assert site.made()["stack_status"] == "ROLLBACK_COMPLETE"
