"""Tests that a rollback restores the original resources rather than copies."""

from __future__ import annotations

from typing import Any

import pytest

from core.json_types import JsonObject
from core.sql import rows
from ringstack.services.orchestration.db import stacks
from tests.support.services.compute_harness import IMAGE, NETWORK
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    slow_resource,
    template_of,
)


def physical_ids(harness: OrchestrationHarness) -> dict[str, str]:
    """Return the physical ID of each resource."""
    return {name: row["physical_resource_id"] for name, row in harness.resources().items()}


def test_rollback_keeps_resources_that_were_to_be_replaced(harness: OrchestrationHarness) -> None:
    """The original resource is kept until the update has succeeded."""

    def template(description: str, *, fail: bool) -> dict[str, Any]:
        disk = resource("OS::Cinder::Volume", size=1, metadata={"a": description})
        replaceable = heat_test_resource(value=description, update_replace=fail)
        return template_of(
            disk=disk, thing=replaceable, last=heat_test_resource(["disk", "thing"], fail=fail)
        )

    harness.create(template("a", fail=False), disable_rollback=False)
    before = physical_ids(harness)
    assert harness.change(template("b", fail=True))["stack_status"] == "ROLLBACK_COMPLETE"
    assert physical_ids(harness) == before


def test_waiting_update_can_be_cancelled_immediately(harness: OrchestrationHarness) -> None:
    """The cancellation does not wait for the wait condition's timeout."""
    handle = resource("OS::Heat::WaitConditionHandle")
    reference = {"get_resource": "handle"}

    def template(count: int) -> dict[str, Any]:
        wait = resource("OS::Heat::WaitCondition", handle=reference, timeout=3000, count=count)
        return template_of(
            handle=handle, wait=wait, last=heat_test_resource("wait", value=str(count))
        )

    harness.create(template(0))
    harness.stack("PUT", harness.path(), {"template": template(1)})
    harness.reconcile()
    started_us = harness.env.wall_us()
    harness.stack("POST", f"{harness.path()}/actions", {"cancel_update": None})
    assert harness.wait_for_stack()["stack_status"] == "ROLLBACK_COMPLETE"
    assert harness.env.wall_us() - started_us < 60_000_000
    assert {row["resource_status"] for row in harness.resources().values()} <= {
        "CREATE_COMPLETE",
        "UPDATE_COMPLETE",
    }


def test_last_of_several_updates_wins(harness: OrchestrationHarness) -> None:
    """Updates do not wait for each other, and a failure rolls back past all of them."""
    harness.create(template_of(a=heat_test_resource(value="1")), disable_rollback=False)
    for value, more in (("2", {"b": slow_resource(3000)}), ("3", {"c": heat_test_resource()})):
        body = {"template": template_of(a=heat_test_resource(value=value), **more)}
        assert harness.stack("PUT", harness.path(), body).status == 202
        harness.reconcile()
    assert harness.wait_for_stack()["stack_status"] == "UPDATE_COMPLETE"
    assert harness.resources().keys() == {"a", "c"}
    for more in ({"d": slow_resource(3000)}, {"e": heat_test_resource(fail=True)}):
        harness.stack(
            "PUT",
            harness.path(),
            {"template": template_of(a=heat_test_resource(value="4"), **more)},
        )
        harness.reconcile()
    assert harness.wait_for_stack()["stack_status"] == "ROLLBACK_COMPLETE"
    resource_rows = harness.resources()
    assert resource_rows.keys() == {"a", "c"}
    assert resource_rows["a"]["attributes"]["output"] == "3"


def test_rollback_returns_the_port_to_the_original_server(harness: OrchestrationHarness) -> None:
    """The server survives, and so does its root disk."""

    def template(user_data: str, *, fail: bool) -> dict[str, Any]:
        port = resource("OS::Neutron::Port", network=NETWORK)
        networks = [{"port": {"get_resource": "port"}}]
        properties = {"flavor": "f1", "image": IMAGE, "user_data": user_data, "networks": networks}
        server = resource("OS::Nova::Server", **properties)
        return template_of(port=port, server=server, last=heat_test_resource("server", fail=fail))

    harness.create(template("a", fail=False), disable_rollback=False)
    before = physical_ids(harness)
    port = before["port"]
    assert harness.change(template("b", fail=True))["stack_status"] == "ROLLBACK_COMPLETE"
    after = physical_ids(harness)
    assert (after["port"], after["server"]) == (port, before["server"])
    path = f"/servers/{after['server']}/os-interface"
    (interface,) = harness.call("GET", path).body["interfaceAttachments"]
    assert interface["port_id"] == port
    assert len(harness.call("GET", "/servers").body["servers"]) == 1


def test_externally_deleted_resource_is_recreated(harness: OrchestrationHarness) -> None:
    """This happens when an update finds the resource missing."""

    def template(name: str) -> dict[str, Any]:
        return template_of(net=resource("OS::Neutron::Net", name=name))

    harness.create(template("a"))
    path = f"/networks/{physical_ids(harness)['net']}"
    assert harness.call("DELETE", path, prefix="/network/v2.0").status == 204
    assert harness.change(template("b"))["stack_status"] == "UPDATE_COMPLETE"
    response = harness.call(
        "GET", f"/networks/{physical_ids(harness)['net']}", prefix="/network/v2.0"
    )
    assert response.body["network"]["name"] == "b"


def test_converge_reverts_external_changes(harness: OrchestrationHarness) -> None:
    """This includes nested stacks. An update without `converge` keeps the changes."""
    inner = resource("OS::Neutron::Net", name="a%index%")
    group = resource("OS::Heat::ResourceGroup", resource_def=inner)
    template = template_of(net=resource("OS::Neutron::Net", name="b"), group=group)

    def names() -> set[str]:
        networks = harness.call("GET", "/networks", prefix="/network/v2.0").body["networks"]
        return {network["name"] for network in networks} - {"private", "outer"}

    harness.create(template)
    ids = [
        network["id"]
        for network in harness.call("GET", "/networks", prefix="/network/v2.0").body["networks"]
    ]
    for name in ids:
        harness.call("PUT", f"/networks/{name}", {"network": {"name": "x"}}, prefix="/network/v2.0")
    assert harness.change(template)["stack_status"] == "UPDATE_COMPLETE"
    assert names() == {"x"}
    assert harness.change(template, converge=True)["stack_status"] == "UPDATE_COMPLETE"
    assert names() == {"a0", "b"}


def test_rollback_after_quota_error_leaves_nothing(harness: OrchestrationHarness) -> None:
    """The events include the service's own error message."""
    many = {f"d{number}": resource("OS::Cinder::Volume", size=1) for number in range(12)}
    stack = harness.create(template_of(**many), disable_rollback=False)
    assert stack["stack_status"] == "ROLLBACK_COMPLETE"
    assert harness.call("GET", "/volumes", prefix="/volume/v3").body["volumes"] == []
    path = f"{harness.path()}/events"
    reasons = [
        event["resource_status_reason"] for event in harness.stack("GET", path).body["events"]
    ]
    assert any("VolumeLimitExceeded" in reason or "quota" in reason.lower() for reason in reasons)
    assert harness.row()["action"] == stacks.ROLLBACK


CHAIN = {f"c{n}": {"not": f"c{n - 1}"} if n else {"equals": ["a", "a"]} for n in range(2000)}


@pytest.mark.parametrize(
    ("odd", "reason"),
    [
        ({"heat_template_version": "2001-01-01"}, "2001-01-01"),
        ({"conditions": CHAIN}, "RecursionError"),
    ],
)
def test_unusable_stored_template_fails_the_stack(
    harness: OrchestrationHarness, odd: dict[str, Any], reason: str
) -> None:
    """An older release may have accepted the template. The stack fails or rolls back."""

    async def store(row: JsonObject) -> None:
        definition = {**row["definition"], "template": {**row["definition"]["template"], **odd}}
        async with harness.database.write() as db:
            await rows.update(db, stacks.TABLE, row["id"], {"definition": definition})

    template = template_of(one={**heat_test_resource(), "condition": "c1999"})
    template["conditions"] = {"c1999": {"equals": ["a", "a"]}}
    body = {"stack_name": "one", "template": template}
    assert harness.stack("POST", "/stacks", body).status == 201
    harness.run(store(harness.row()))
    harness.finish()
    row = harness.row()
    assert (row["action"], row["status"]) == ("CREATE", "FAILED")
    assert reason in row["reason"]

    assert harness.change(template)["stack_status"] == "UPDATE_COMPLETE"
    again = {"template": {**template, "description": "b"}, "disable_rollback": False}
    assert harness.stack("PUT", harness.path(), again).status == 202
    harness.run(store(harness.row()))
    assert harness.wait_for_stack()["stack_status"] == "ROLLBACK_COMPLETE"
