"""Tests that abandoning and adopting a stack leave its physical resources intact."""

from __future__ import annotations

import json
from typing import Any

from tests.support.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)


def test_a_stack_is_abandoned_and_adopted(site: OrchestrationHarness) -> None:
    """Nested stacks are included, and the adopting stack can delete everything."""
    disk = resource("OS::Cinder::Volume", size=1)
    group = resource("OS::Heat::ResourceGroup", count=2, resource_def=disk)
    template = template_of(group=group, net=resource("OS::Neutron::Net", name="inner"))
    site.make(template, files={"long": "x" * 600_000})

    def physical_ids() -> tuple[Any, Any]:
        volumes = site.call("GET", "/volumes", prefix="/volume/v3").body["volumes"]
        networks = site.call("GET", "/networks?name=inner", prefix="/network/v2.0").body["networks"]
        return [volume["id"] for volume in volumes], [network["id"] for network in networks]

    before = physical_ids()
    exported = site.stack("GET", f"{site.path()}/export")
    abandoned = site.stack("DELETE", f"{site.path()}/abandon")
    assert abandoned.status == 200
    assert abandoned.body == exported.body
    assert site.stack("GET", "/stacks?show_nested=1").body["stacks"] == []
    body = {"stack_name": "two", "adopt_stack_data": json.dumps(abandoned.body)}
    assert site.stack("POST", "/stacks", body).status == 201
    assert site.made("two")["stack_status"] == "ADOPT_COMPLETE", site.made("two")
    assert physical_ids() == before
    assert site.resources("two")["net"]["physical_resource_id"] == before[1][0]
    assert site.delete("two") == "DELETE_COMPLETE"
    assert physical_ids() == ([], [])


def test_external_resource_is_used_but_not_deleted(site: OrchestrationHarness) -> None:
    """An `external_id` resource has normal attributes. A missing one fails the stack."""
    body = {"network": {"name": "theirs"}}
    network = site.call("POST", "/networks", body, prefix="/network/v2.0").body["network"]
    net = {"type": "OS::Neutron::Net", "external_id": network["id"]}
    port = resource("OS::Neutron::Port", network={"get_resource": "net"})
    site.make(template_of({"name": {"get_attr": ["net", "name"]}}, net=net, port=port))
    assert site.told() == {"name": "theirs"}
    assert site.delete() == "DELETE_COMPLETE"
    path = f"/networks/{network['id']}"
    assert site.call("DELETE", path, prefix="/network/v2.0").status == 204
    assert site.make(template_of(net=net), "two")["stack_status"] == "CREATE_FAILED"


def test_resource_of_another_project_cannot_be_adopted(site: OrchestrationHarness) -> None:
    """Its service does not show it, so adoption fails and the resource stays intact."""
    body = {"volume": {"size": 1}}
    volume = site.call("POST", "/volumes", body, who="other", prefix="/volume/v3").body["volume"]
    site.run_until_idle()
    template = template_of(disk=resource("OS::Cinder::Volume", size=1))
    resources = {"disk": {"type": "OS::Cinder::Volume", "resource_id": volume["id"]}}
    data = json.dumps({"template": template, "resources": resources})
    site.stack("POST", "/stacks", {"stack_name": "one", "adopt_stack_data": data})
    assert site.made()["stack_status"] == "ADOPT_FAILED"
    assert site.delete() == "DELETE_COMPLETE"
    path = f"/volumes/{volume['id']}"
    volume_after = site.call("GET", path, who="other", prefix="/volume/v3").body["volume"]
    assert volume_after["status"] == "available"
    site.call("DELETE", path, who="other", prefix="/volume/v3")
    site.run_until_idle()


def test_managed_resource_cannot_become_external(site: OrchestrationHarness) -> None:
    """It would otherwise be deleted as a replaced resource."""
    site.make(template_of(one=heat_test_resource()))
    external = {**heat_test_resource(), "external_id": "somewhere"}
    rejected = site.stack("PUT", site.path(), {"template": template_of(one=external)})
    assert (rejected.status, "external_id" in str(rejected.body)) == (400, True)
    site.make(template_of({"told": {"get_resource": "one"}}, one=external), "two")
    assert site.told("two") == {"told": "somewhere"}
