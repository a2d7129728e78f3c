"""Tests that abandoning and adopting a stack leave its physical resources intact."""

from __future__ import annotations

import json
from typing import Any

from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)


def test_a_stack_is_abandoned_and_adopted(harness: OrchestrationHarness) -> None:
    """Nested stacks are included, and the adopting stack can delete everything."""
    disk = resource("OS::Cinder::Volume", size=1)
    group = resource("OS::Heat::ResourceGroup", count=2, resource_def=disk)
    template = template_of(group=group, net=resource("OS::Neutron::Net", name="inner"))
    harness.create(template, files={"long": "x" * 600_000})

    def physical_ids() -> tuple[Any, Any]:
        volumes = harness.call("GET", "/volumes", prefix="/volume/v3").body["volumes"]
        networks = harness.call("GET", "/networks?name=inner", prefix="/network/v2.0").body[
            "networks"
        ]
        return [volume["id"] for volume in volumes], [network["id"] for network in networks]

    before = physical_ids()
    exported = harness.stack("GET", f"{harness.path()}/export")
    abandoned = harness.stack("DELETE", f"{harness.path()}/abandon")
    assert abandoned.status == 200
    assert abandoned.body == exported.body
    assert harness.stack("GET", "/stacks?show_nested=1").body["stacks"] == []
    body = {"stack_name": "two", "adopt_stack_data": json.dumps(abandoned.body)}
    assert harness.stack("POST", "/stacks", body).status == 201
    assert harness.wait_for_stack("two")["stack_status"] == "ADOPT_COMPLETE", (
        harness.wait_for_stack("two")
    )
    assert physical_ids() == before
    assert harness.resources("two")["net"]["physical_resource_id"] == before[1][0]
    assert harness.delete("two") == "DELETE_COMPLETE"
    assert physical_ids() == ([], [])


def test_external_resource_is_used_but_not_deleted(harness: OrchestrationHarness) -> None:
    """An `external_id` resource has normal attributes. A missing one fails the stack."""
    body = {"network": {"name": "theirs"}}
    network = harness.call("POST", "/networks", body, prefix="/network/v2.0").body["network"]
    net = {"type": "OS::Neutron::Net", "external_id": network["id"]}
    port = resource("OS::Neutron::Port", network={"get_resource": "net"})
    harness.create(template_of({"name": {"get_attr": ["net", "name"]}}, net=net, port=port))
    assert harness.outputs() == {"name": "theirs"}
    assert harness.delete() == "DELETE_COMPLETE"
    path = f"/networks/{network['id']}"
    assert harness.call("DELETE", path, prefix="/network/v2.0").status == 204
    assert harness.create(template_of(net=net), "two")["stack_status"] == "CREATE_FAILED"


def test_resource_of_another_project_cannot_be_adopted(harness: OrchestrationHarness) -> None:
    """Its service does not show it, so adoption fails and the resource stays intact."""
    body = {"volume": {"size": 1}}
    volume = harness.call("POST", "/volumes", body, who="other", prefix="/volume/v3").body["volume"]
    harness.run_until_idle()
    template = template_of(disk=resource("OS::Cinder::Volume", size=1))
    resources = {"disk": {"type": "OS::Cinder::Volume", "resource_id": volume["id"]}}
    data = json.dumps({"template": template, "resources": resources})
    harness.stack("POST", "/stacks", {"stack_name": "one", "adopt_stack_data": data})
    assert harness.wait_for_stack()["stack_status"] == "ADOPT_FAILED"
    assert harness.delete() == "DELETE_COMPLETE"
    path = f"/volumes/{volume['id']}"
    volume_after = harness.call("GET", path, who="other", prefix="/volume/v3").body["volume"]
    assert volume_after["status"] == "available"
    harness.call("DELETE", path, who="other", prefix="/volume/v3")
    harness.run_until_idle()


def test_managed_resource_cannot_become_external(harness: OrchestrationHarness) -> None:
    """It would otherwise be deleted as a replaced resource."""
    harness.create(template_of(one=heat_test_resource()))
    external = {**heat_test_resource(), "external_id": "somewhere"}
    rejected = harness.stack("PUT", harness.path(), {"template": template_of(one=external)})
    assert (rejected.status, "external_id" in str(rejected.body)) == (400, True)
    harness.create(template_of({"told": {"get_resource": "one"}}, one=external), "two")
    assert harness.outputs("two") == {"told": "somewhere"}
