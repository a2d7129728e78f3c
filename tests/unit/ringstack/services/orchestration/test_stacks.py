"""Tests of stack creation, update and deletion against the real services."""

from __future__ import annotations

import json
from typing import Any

import pytest

from core.sql import rows
from ringstack.services.orchestration.db import stacks
from tests.support.services.compute_harness import IMAGE
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)

WEB_TEMPLATE: dict[str, Any] = {
    "heat_template_version": "2018-08-31",
    "parameters": {"size": {"type": "number", "default": 1}},
    "resources": {
        "net": {"type": "OS::Neutron::Net", "properties": {"name": "inner"}},
        "subnet": {
            "type": "OS::Neutron::Subnet",
            "properties": {"network": {"get_resource": "net"}, "cidr": "10.9.0.0/24"},
        },
        "port": {
            "type": "OS::Neutron::Port",
            "depends_on": "subnet",
            "properties": {"network": {"get_resource": "net"}},
        },
        "disk": {"type": "OS::Cinder::Volume", "properties": {"size": {"get_param": "size"}}},
        "server": {
            "type": "OS::Nova::Server",
            "properties": {
                "flavor": "f1",
                "image": IMAGE,
                "networks": [{"port": {"get_resource": "port"}}],
                "user_data": {
                    "str_replace": {
                        "template": "#!/bin/sh\necho $net",
                        "params": {"$net": {"get_resource": "net"}},
                    }
                },
                "user_data_format": "RAW",
            },
        },
        "plug": {
            "type": "OS::Cinder::VolumeAttachment",
            "properties": {
                "instance_uuid": {"get_resource": "server"},
                "volume_id": {"get_resource": "disk"},
            },
        },
    },
    "outputs": {"address": {"value": {"get_attr": ["server", "first_address"]}}},
}


def test_server_with_network_and_volume_lifecycle(harness: OrchestrationHarness) -> None:
    """Resources are created in order, outputs resolve, and deletion leaves nothing."""
    stack = harness.create(WEB_TEMPLATE)
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    assert stack["outputs"][0]["output_value"].startswith("10.9.0.")
    resource_rows = harness.resources()
    assert {row["resource_status"] for row in resource_rows.values()} == {"CREATE_COMPLETE"}
    volume = harness.call(
        "GET", f"/volumes/{resource_rows['disk']['physical_resource_id']}", prefix="/volume/v3"
    )
    assert volume.body["volume"]["status"] == "in-use"
    harness.stack("DELETE", f"/stacks/one/{stack['id']}")
    assert harness.wait_for_stack()["stack_status"] == "DELETE_COMPLETE"
    assert harness.call("GET", "/servers").body["servers"] == []
    assert harness.call("GET", "/volumes", prefix="/volume/v3").body["volumes"] == []
    names = [
        network["name"]
        for network in harness.call("GET", "/networks", prefix="/network/v2.0").body["networks"]
    ]
    assert "inner" not in names


def template_of_test_resources(**resources: Any) -> dict[str, Any]:
    """Return a template of test resources, with each keyword's value as properties."""
    return {
        "heat_template_version": "2018-08-31",
        "resources": {
            name: {"type": "OS::Heat::TestResource", "properties": properties}
            for name, properties in resources.items()
        },
    }


def test_failed_create_rolls_back_and_names_the_resource(harness: OrchestrationHarness) -> None:
    template = template_of_test_resources(good={"value": "a"}, bad={"value": "b", "fail": True})
    failed = harness.create(template, "kept")
    assert failed["stack_status"] == "CREATE_FAILED"
    assert failed["stack_status_reason"] == (
        "Resource CREATE failed: resources.bad: Test Resource failed bad"
    )
    rolled_back = harness.create(template, "gone", disable_rollback=False)
    assert rolled_back["stack_status"] == "ROLLBACK_COMPLETE"
    assert harness.resources("gone") == {}


def test_update_matches_its_preview(harness: OrchestrationHarness) -> None:
    """All kinds of change are covered, and references follow a replaced resource."""
    before = template_of_test_resources(
        same={"value": "a"}, changed={"value": "a"}, new={"value": "a"}, old={}
    )
    before["resources"]["after"] = {
        "type": "OS::Heat::TestResource",
        "properties": {"value": {"get_resource": "new"}},
    }
    stack = harness.create(before)
    original = harness.resources()
    after = template_of_test_resources(
        same={"value": "a"},
        changed={"value": "b"},
        new={"value": "b", "update_replace": True},
        more={},
    )
    after["resources"]["after"] = before["resources"]["after"]
    path = f"/stacks/one/{stack['id']}"
    changes = harness.stack("PUT", f"{path}/preview", {"template": after}).body["resource_changes"]
    names = {
        how: {change["resource_name"] for change in entries} for how, entries in changes.items()
    }
    assert names == {
        "unchanged": {"same"},
        "updated": {"changed", "after"},
        "replaced": {"new"},
        "added": {"more"},
        "deleted": {"old"},
    }
    assert harness.stack("PUT", path, {"template": after}).status == 202
    assert harness.wait_for_stack()["stack_status"] == "UPDATE_COMPLETE"
    now = harness.resources()
    assert now.keys() == {"same", "changed", "new", "more", "after"}
    same = {
        name
        for name in now.keys() & original.keys()
        if _physical_id(now[name]) == _physical_id(original[name])
    }
    assert same == {"same", "changed", "after"}
    assert now["after"]["attributes"]["output"] == _physical_id(now["new"])
    assert now["changed"]["attributes"]["output"] == "b"


def _physical_id(row: dict[str, Any]) -> str:
    return str(row["physical_resource_id"])


def test_failed_update_rolls_back(harness: OrchestrationHarness) -> None:
    stack = harness.create(template_of_test_resources(one={"value": "a"}), disable_rollback=False)
    failing = template_of_test_resources(one={"value": "b"}, two={"fail": True})
    harness.stack(
        "PUT", f"/stacks/one/{stack['id']}", {"template": failing, "disable_rollback": False}
    )
    assert harness.wait_for_stack()["stack_status"] == "ROLLBACK_COMPLETE"
    resource_rows = harness.resources()
    assert resource_rows.keys() == {"one"}
    assert resource_rows["one"]["attributes"]["output"] == "a"


def test_stack_can_be_deleted_during_creation(harness: OrchestrationHarness) -> None:
    template = template_of_test_resources(slow={"wait_secs": 10_000})
    response = harness.stack("POST", "/stacks", {"stack_name": "one", "template": template})
    harness.stack("DELETE", f"/stacks/one/{response.body['stack']['id']}")
    assert harness.wait_for_stack()["stack_status"] == "DELETE_COMPLETE"


def test_other_tenants_cannot_find_a_stack(harness: OrchestrationHarness) -> None:
    stack = harness.create(template_of_test_resources(one={}))
    path = f"/stacks/one/{stack['id']}"
    assert harness.stack("GET", path, who="other").status == 404
    assert harness.stack("DELETE", path, who="other").status == 404
    assert harness.stack("DELETE", path, who="demo:reader").status == 403
    assert harness.stack("GET", "/stacks/one").status == 302


def test_wait_condition_waits_for_guest_signals(harness: OrchestrationHarness) -> None:
    """Only the URL with the secret is accepted, and a failure signal fails the stack."""
    template = {
        "heat_template_version": "2018-08-31",
        "resources": {
            "handle": {"type": "OS::Heat::WaitConditionHandle"},
            "done": {
                "type": "OS::Heat::WaitCondition",
                "properties": {
                    "handle": {"get_resource": "handle"},
                    "timeout": 100_000,
                    "count": 2,
                },
            },
        },
        "outputs": {
            "said": {"value": {"get_attr": ["done", "data"]}},
            "where": {"value": {"get_attr": ["handle", "endpoint"]}},
        },
    }
    for name, second, status in (
        ("a", "SUCCESS", "CREATE_COMPLETE"),
        ("b", "FAILURE", "CREATE_FAILED"),
    ):
        harness.stack("POST", "/stacks", {"stack_name": name, "template": template})
        while not (signal_url := harness.show_stack(name)["outputs"][1]["output_value"]):
            harness.reconcile()
        path = signal_url.removeprefix("http://169.254.169.254")

        def send_signal(at: str, payload: dict[str, Any]) -> int:
            return harness.call("POST", at, payload, who=None, prefix="/orchestration").status

        assert send_signal(path[:-1], {}) == 404
        assert send_signal(path, {"id": "1", "data": "x"}) == 200
        harness.reconcile()
        assert harness.show_stack(name)["stack_status"] == "CREATE_IN_PROGRESS"
        assert (
            send_signal(
                path, {"id": "2", "status": second, "data": {"y": 1}, "reason": "out of tea"}
            )
            == 200
        )
        stack = harness.wait_for_stack(name)
        assert stack["stack_status"] == status
        if second == "SUCCESS":
            assert json.loads(stack["outputs"][0]["output_value"]) == {"1": "x", "2": {"y": 1}}
        else:
            assert "out of tea" in stack["stack_status_reason"]


def test_stack_stops_when_its_owner_loses_the_role(harness: OrchestrationHarness) -> None:
    """A member that deletes the stack takes ownership of it."""
    response = harness.stack(
        "POST",
        "/stacks",
        {"stack_name": "one", "template": template_of_test_resources(one={"wait_secs": 9})},
    )
    harness.reconcile()
    owner_id = harness.run(_owner_id(harness))
    harness.users_without_roles.add(owner_id)
    stack = harness.wait_for_stack()
    assert stack["stack_status"] == "CREATE_FAILED"
    assert "take ownership" in stack["stack_status_reason"]
    path = f"/stacks/one/{response.body['stack']['id']}"
    assert harness.stack("DELETE", path, who="demo:admin").status == 204
    assert harness.wait_for_stack()["stack_status"] == "DELETE_COMPLETE"


async def _owner_id(harness: OrchestrationHarness) -> str:
    async with harness.database.read() as db:
        (row,) = await rows.fetch_all(db, stacks.TABLE.select())
    return str(row["user_id"])


def test_volume_survives_a_rejected_change(harness: OrchestrationHarness) -> None:
    """It is replaced neither by the rollback nor by the next update."""

    def template(size: int) -> dict[str, Any]:
        disk = {"type": "OS::Cinder::Volume", "properties": {"size": size}}
        return {"heat_template_version": "2018-08-31", "resources": {"disk": disk}}

    stack = harness.create(template(2), disable_rollback=False)
    volume_id = _physical_id(harness.resources()["disk"])
    for size, status in ((1, "ROLLBACK_COMPLETE"), (3, "UPDATE_COMPLETE")):
        harness.stack("PUT", f"/stacks/one/{stack['id']}", {"template": template(size)})
        assert harness.wait_for_stack()["stack_status"] == status
        assert _physical_id(harness.resources()["disk"]) == volume_id


def test_malformed_properties_fail_the_stack_not_the_worker(harness: OrchestrationHarness) -> None:
    malformed = {"action_wait_secs": {"create": ["no number"]}}
    template = {
        "heat_template_version": "2018-08-31",
        "resources": {"odd": {"type": "OS::Heat::TestResource", "properties": malformed}},
    }
    stack = harness.create(template)
    assert stack["stack_status"] == "CREATE_FAILED"
    assert "not of the form" in stack["stack_status_reason"]


@pytest.mark.parametrize("text", ["", "\n", "# nothing yet\n", "---\n", "parameters:\n"])
def test_environment_may_be_empty(harness: OrchestrationHarness, text: str) -> None:
    """Terraform's provider sends a single newline."""
    body = {"stack_name": "one", "template": template_of(), "environment": text}
    assert harness.stack("POST", "/stacks", body).status == 201
    with_file = body | {"environment_files": ["e"], "files": {"e": text}, "stack_name": "two"}
    assert harness.stack("POST", "/stacks", with_file).status == 201


def test_stack_id_takes_precedence_over_an_equal_name(harness: OrchestrationHarness) -> None:
    """Clients delete by ID, and any project member can choose a stack's name."""
    empty = template_of()
    ids = (harness.create(empty, f"meant{number}")["id"] for number in range(40))
    # A stack name must start with a letter.
    target_id = next(stack_id for stack_id in ids if stack_id[0].isalpha())
    harness.create(empty, target_id)
    assert (
        harness.stack("GET", f"/stacks/{target_id}").headers["location"].endswith(f"/{target_id}")
    )
    [described] = harness.aws("DescribeStacks", StackName=target_id)["Stacks"]
    assert described["StackName"].startswith("meant")


def test_json_parameter_is_shown_as_json(harness: OrchestrationHarness) -> None:
    """Terraform compares Heat's format with its input. Hidden values stay hidden."""
    values = {"labels": '{"team": "shop", "on": true}', "ports": '["80", "443"]'}
    declared: dict[str, Any] = {name: {"type": "json"} for name in values}
    files = {"in.yaml": "{heat_template_version: 2018-08-31, parameters: {lent: {type: json}}}"}
    template = template_of(inner=resource("in.yaml", lent={"get_param": "secret"}))
    template["parameters"] = declared | {"secret": {"type": "json", "hidden": True}}
    stack = harness.create(
        template, parameters=values | {"secret": {"word": "sesame"}}, files=files
    )
    assert {name: stack["parameters"][name] for name in values} == values
    assert stack["parameters"]["secret"] == "******"
    (link,) = [entry for entry in harness.resources()["inner"]["links"] if entry["rel"] == "nested"]
    inner = harness.stack("GET", "/stacks/" + link["href"].partition("/stacks/")[2]).body["stack"]
    assert inner["parameters"]["lent"] == "******"


def test_failure_reason_is_not_carried_into_later_operations(harness: OrchestrationHarness) -> None:
    """This covers both the next update and the deletion."""
    harness.create(template_of(one=heat_test_resource(value="a")))
    for value in "bc":
        stack = harness.change(template_of(one=heat_test_resource(value=value, fail=True)))
        assert stack["stack_status"] == "UPDATE_FAILED"
    harness.delete()
    events = harness.stack("GET", f"{harness.path()}/events").body["events"]
    statuses_with_failure = {
        event["resource_status"] for event in events if "failed" in event["resource_status_reason"]
    }
    assert statuses_with_failure == {"UPDATE_FAILED"}
