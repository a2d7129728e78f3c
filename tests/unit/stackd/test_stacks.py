"""Stacks over the real services: made, changed, removed; what fails leaves nothing."""

from __future__ import annotations

import json
from typing import Any

import pytest

from core.sql import rows
from stackd.db import stacks
from tests.support.compute_harness import IMAGE
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    template_of,
)

WEB: dict[str, Any] = {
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


def test_a_server_with_its_network_and_disk(site: OrchestrationHarness) -> None:
    """Made in order, told by its outputs; and nothing of it is left when it goes."""
    shown = site.make(WEB)
    assert shown["stack_status"] == "CREATE_COMPLETE", shown["stack_status_reason"]
    assert shown["outputs"][0]["output_value"].startswith("10.9.0.")
    held = site.resources()
    assert {one["resource_status"] for one in held.values()} == {"CREATE_COMPLETE"}
    volume = site.call(
        "GET", f"/volumes/{held['disk']['physical_resource_id']}", prefix="/volume/v3"
    )
    assert volume.body["volume"]["status"] == "in-use"
    site.stack("DELETE", f"/stacks/one/{shown['id']}")
    assert site.made()["stack_status"] == "DELETE_COMPLETE"
    assert site.call("GET", "/servers").body["servers"] == []
    assert site.call("GET", "/volumes", prefix="/volume/v3").body["volumes"] == []
    names = [
        one["name"]
        for one in site.call("GET", "/networks", prefix="/network/v2.0").body["networks"]
    ]
    assert "inner" not in names


def of_tests(**resources: Any) -> dict[str, Any]:
    """A template of resources for tests; values are their properties."""
    return {
        "heat_template_version": "2018-08-31",
        "resources": {
            name: {"type": "OS::Heat::TestResource", "properties": given}
            for name, given in resources.items()
        },
    }


def test_a_failure_goes_back_to_nothing_and_says_where_it_began(site: OrchestrationHarness) -> None:
    template = of_tests(good={"value": "a"}, bad={"value": "b", "fail": True})
    kept = site.make(template, "kept")
    assert kept["stack_status"] == "CREATE_FAILED"
    assert kept["stack_status_reason"] == (
        "Resource CREATE failed: resources.bad: Test Resource failed bad"
    )
    gone = site.make(template, "gone", disable_rollback=False)
    assert gone["stack_status"] == "ROLLBACK_COMPLETE"
    assert site.resources("gone") == {}


def test_an_update_does_what_its_preview_says(site: OrchestrationHarness) -> None:
    """In place, replaced, added, removed; who names a replaced one hears of the new one."""
    before = of_tests(same={"value": "a"}, changed={"value": "a"}, new={"value": "a"}, old={})
    before["resources"]["after"] = {
        "type": "OS::Heat::TestResource",
        "properties": {"value": {"get_resource": "new"}},
    }
    shown = site.make(before)
    held = site.resources()
    after = of_tests(
        same={"value": "a"},
        changed={"value": "b"},
        new={"value": "b", "update_replace": True},
        more={},
    )
    after["resources"]["after"] = before["resources"]["after"]
    path = f"/stacks/one/{shown['id']}"
    told = site.stack("PUT", f"{path}/preview", {"template": after}).body["resource_changes"]
    names = {how: {one["resource_name"] for one in some} for how, some in told.items()}
    assert names == {
        "unchanged": {"same"},
        "updated": {"changed", "after"},
        "replaced": {"new"},
        "added": {"more"},
        "deleted": {"old"},
    }
    assert site.stack("PUT", path, {"template": after}).status == 202
    assert site.made()["stack_status"] == "UPDATE_COMPLETE"
    now = site.resources()
    assert now.keys() == {"same", "changed", "new", "more", "after"}
    same = {name for name in now.keys() & held.keys() if _id(now[name]) == _id(held[name])}
    assert same == {"same", "changed", "after"}
    assert now["after"]["attributes"]["output"] == _id(now["new"])
    assert now["changed"]["attributes"]["output"] == "b"


def _id(one: dict[str, Any]) -> str:
    return str(one["physical_resource_id"])


def test_a_failed_update_goes_back_to_what_was(site: OrchestrationHarness) -> None:
    shown = site.make(of_tests(one={"value": "a"}), disable_rollback=False)
    worse = of_tests(one={"value": "b"}, two={"fail": True})
    site.stack("PUT", f"/stacks/one/{shown['id']}", {"template": worse, "disable_rollback": False})
    assert site.made()["stack_status"] == "ROLLBACK_COMPLETE"
    held = site.resources()
    assert held.keys() == {"one"}
    assert held["one"]["attributes"]["output"] == "a"


def test_a_stack_can_be_deleted_while_it_is_made(site: OrchestrationHarness) -> None:
    template = of_tests(slow={"wait_secs": 10_000})
    made = site.stack("POST", "/stacks", {"stack_name": "one", "template": template})
    site.stack("DELETE", f"/stacks/one/{made.body['stack']['id']}")
    assert site.made()["stack_status"] == "DELETE_COMPLETE"


def test_strangers_find_no_stack(site: OrchestrationHarness) -> None:
    shown = site.make(of_tests(one={}))
    path = f"/stacks/one/{shown['id']}"
    assert site.stack("GET", path, who="other").status == 404
    assert site.stack("DELETE", path, who="other").status == 404
    assert site.stack("DELETE", path, who="demo:reader").status == 403
    assert site.stack("GET", "/stacks/one").status == 302


def test_a_stack_waits_until_its_guests_are_done(site: OrchestrationHarness) -> None:
    """By the address with its secret alone; a failure is the stack's."""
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
        site.stack("POST", "/stacks", {"stack_name": name, "template": template})
        while not (where := site.seen_stack(name)["outputs"][1]["output_value"]):
            site.look()
        path = where.removeprefix("http://169.254.169.254")

        def say(at: str, said: dict[str, Any]) -> int:
            return site.call("POST", at, said, who=None, prefix="/orchestration").status

        assert say(path[:-1], {}) == 404
        assert say(path, {"id": "1", "data": "x"}) == 200
        site.look()
        assert site.seen_stack(name)["stack_status"] == "CREATE_IN_PROGRESS"
        assert (
            say(path, {"id": "2", "status": second, "data": {"y": 1}, "reason": "out of tea"})
            == 200
        )
        shown = site.made(name)
        assert shown["stack_status"] == status
        if second == "SUCCESS":
            assert json.loads(shown["outputs"][0]["output_value"]) == {"1": "x", "2": {"y": 1}}
        else:
            assert "out of tea" in shown["stack_status_reason"]


def test_a_stack_does_nothing_for_who_has_left(site: OrchestrationHarness) -> None:
    """Not even what its own address is told to; a member who deletes it takes it over."""
    made = site.stack(
        "POST", "/stacks", {"stack_name": "one", "template": of_tests(one={"wait_secs": 9})}
    )
    site.look()
    maker = site.run(_keeper(site))
    site.left.add(maker)
    shown = site.made()
    assert shown["stack_status"] == "CREATE_FAILED"
    assert "takes it over" in shown["stack_status_reason"]
    path = f"/stacks/one/{made.body['stack']['id']}"
    assert site.stack("DELETE", path, who="demo:admin").status == 204
    assert site.made()["stack_status"] == "DELETE_COMPLETE"


async def _keeper(site: OrchestrationHarness) -> str:
    async with site.database.read() as db:
        (row,) = await rows.fetch_all(db, stacks.TABLE.select())
    return str(row["user_id"])


def test_a_volume_outlives_a_change_that_is_refused(site: OrchestrationHarness) -> None:
    """Nothing is made in its place: neither when the stack goes back, nor at the next update."""

    def template(size: int) -> dict[str, Any]:
        disk = {"type": "OS::Cinder::Volume", "properties": {"size": size}}
        return {"heat_template_version": "2018-08-31", "resources": {"disk": disk}}

    shown = site.make(template(2), disable_rollback=False)
    kept = _id(site.resources()["disk"])
    for size, status in ((1, "ROLLBACK_COMPLETE"), (3, "UPDATE_COMPLETE")):
        site.stack("PUT", f"/stacks/one/{shown['id']}", {"template": template(size)})
        assert site.made()["stack_status"] == status
        assert _id(site.resources()["disk"]) == kept


def test_odd_properties_are_a_failure_and_no_end_of_work(site: OrchestrationHarness) -> None:
    odd = {"action_wait_secs": {"create": ["no number"]}}
    template = {
        "heat_template_version": "2018-08-31",
        "resources": {"odd": {"type": "OS::Heat::TestResource", "properties": odd}},
    }
    shown = site.make(template)
    assert shown["stack_status"] == "CREATE_FAILED"
    assert "not of the form" in shown["stack_status_reason"]


@pytest.mark.parametrize("text", ["", "\n", "# nothing yet\n", "---\n", "parameters:\n"])
def test_an_environment_may_say_nothing(site: OrchestrationHarness, text: str) -> None:
    """Terraform's provider sends an end of line."""
    body = {"stack_name": "one", "template": template_of(), "environment": text}
    assert site.stack("POST", "/stacks", body).status == 201
    named = body | {"environment_files": ["e"], "files": {"e": text}, "stack_name": "two"}
    assert site.stack("POST", "/stacks", named).status == 201


def test_an_id_means_its_stack_whatever_others_are_called(site: OrchestrationHarness) -> None:
    """Clients delete by id, and anybody in the project may name a stack."""
    empty = template_of()
    ids = (site.make(empty, f"meant{number}")["id"] for number in range(40))
    meant = next(one for one in ids if one[0].isalpha())  # as names must begin
    site.make(empty, meant)
    assert site.stack("GET", f"/stacks/{meant}").headers["location"].endswith(f"/{meant}")
    [described] = site.aws("DescribeStacks", StackName=meant)["Stacks"]
    assert described["StackName"].startswith("meant")


def test_a_parameter_of_json_is_shown_as_json(site: OrchestrationHarness) -> None:
    """As Heat writes it: Terraform compares it with what it gave. What is hidden stays so, in stacks within too."""
    given = {"labels": '{"team": "shop", "on": true}', "ports": '["80", "443"]'}
    declared: dict[str, Any] = {name: {"type": "json"} for name in given}
    files = {"in.yaml": "{heat_template_version: 2018-08-31, parameters: {lent: {type: json}}}"}
    template = template_of(inner=resource("in.yaml", lent={"get_param": "secret"}))
    template["parameters"] = declared | {"secret": {"type": "json", "hidden": True}}
    shown = site.make(template, parameters=given | {"secret": {"word": "sesame"}}, files=files)
    assert {name: shown["parameters"][name] for name in given} == given
    assert shown["parameters"]["secret"] == "******"
    (link,) = [one for one in site.resources()["inner"]["links"] if one["rel"] == "nested"]
    inner = site.stack("GET", "/stacks/" + link["href"].partition("/stacks/")[2]).body["stack"]
    assert inner["parameters"]["lent"] == "******"


def test_a_failure_is_not_the_reason_of_what_is_done_after_it(site: OrchestrationHarness) -> None:
    """Neither of the next change, nor of a removal."""
    site.make(template_of(one=for_test(value="a")))
    for value in "bc":
        shown = site.change(template_of(one=for_test(value=value, fail=True)))
        assert shown["stack_status"] == "UPDATE_FAILED"
    site.delete()
    events = site.stack("GET", f"{site.path()}/events").body["events"]
    blamed = {one["resource_status"] for one in events if "failed" in one["resource_status_reason"]}
    assert blamed == {"UPDATE_FAILED"}
