"""Stacks that are given up and taken up: nothing of what they stand for is touched."""

from __future__ import annotations

import json
from typing import Any

from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    template_of,
)


def test_a_stack_is_abandoned_and_adopted(site: OrchestrationHarness) -> None:
    """With what is in stacks within it; the new one can remove it all."""
    disk = resource("OS::Cinder::Volume", size=1)
    group = resource("OS::Heat::ResourceGroup", count=2, resource_def=disk)
    template = template_of(group=group, net=resource("OS::Neutron::Net", name="inner"))
    site.make(template, files={"long": "x" * 600_000})

    def held() -> tuple[Any, Any]:
        volumes = site.call("GET", "/volumes", prefix="/volume/v3").body["volumes"]
        networks = site.call("GET", "/networks?name=inner", prefix="/network/v2.0").body["networks"]
        return [one["id"] for one in volumes], [one["id"] for one in networks]

    before = held()
    exported = site.stack("GET", f"{site.path()}/export")
    told = site.stack("DELETE", f"{site.path()}/abandon")
    assert told.status == 200
    assert told.body == exported.body
    assert site.stack("GET", "/stacks?show_nested=1").body["stacks"] == []
    body = {"stack_name": "two", "adopt_stack_data": json.dumps(told.body)}
    assert site.stack("POST", "/stacks", body).status == 201
    assert site.made("two")["stack_status"] == "ADOPT_COMPLETE", site.made("two")
    assert held() == before
    assert site.resources("two")["net"]["physical_resource_id"] == before[1][0]
    assert site.delete("two") == "DELETE_COMPLETE"
    assert held() == ([], [])


def test_what_is_somebody_else_s_is_used_and_stays(site: OrchestrationHarness) -> None:
    """By `external_id`: it tells what its type tells, and outlives the stack; one that is not there is a failure."""
    body = {"network": {"name": "theirs"}}
    made = site.call("POST", "/networks", body, prefix="/network/v2.0").body["network"]
    net = {"type": "OS::Neutron::Net", "external_id": made["id"]}
    port = resource("OS::Neutron::Port", network={"get_resource": "net"})
    site.make(template_of({"name": {"get_attr": ["net", "name"]}}, net=net, port=port))
    assert site.told() == {"name": "theirs"}
    assert site.delete() == "DELETE_COMPLETE"
    path = f"/networks/{made['id']}"
    assert site.call("DELETE", path, prefix="/network/v2.0").status == 204
    assert site.make(template_of(net=net), "two")["stack_status"] == "CREATE_FAILED"


def test_nobody_adopts_what_is_not_theirs(site: OrchestrationHarness) -> None:
    """Its service does not show it, so it is not found; and it stays."""
    body = {"volume": {"size": 1}}
    made = site.call("POST", "/volumes", body, who="other", prefix="/volume/v3").body["volume"]
    site.settle()
    template = template_of(disk=resource("OS::Cinder::Volume", size=1))
    resources = {"disk": {"type": "OS::Cinder::Volume", "resource_id": made["id"]}}
    data = json.dumps({"template": template, "resources": resources})
    site.stack("POST", "/stacks", {"stack_name": "one", "adopt_stack_data": data})
    assert site.made()["stack_status"] == "ADOPT_FAILED"
    assert site.delete() == "DELETE_COMPLETE"
    path = f"/volumes/{made['id']}"
    shown = site.call("GET", path, who="other", prefix="/volume/v3").body["volume"]
    assert shown["status"] == "available"
    site.call("DELETE", path, who="other", prefix="/volume/v3")
    site.settle()


def test_what_a_stack_has_made_is_not_given_away(site: OrchestrationHarness) -> None:
    """It would be removed as what was replaced."""
    site.make(template_of(one=for_test()))
    outside = {**for_test(), "external_id": "somewhere"}
    refused = site.stack("PUT", site.path(), {"template": template_of(one=outside)})
    assert (refused.status, "external_id" in str(refused.body)) == (400, True)
    site.make(template_of({"told": {"get_resource": "one"}}, one=outside), "two")
    assert site.told("two") == {"told": "somewhere"}
