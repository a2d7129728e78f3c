"""Tests that all properties declare update behaviour and aliases change nothing."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from ringstack.services.orchestration.resources.base import IN_PLACE, REPLACE, UNSUPPORTED
from ringstack.services.orchestration.resources.references import COLLECTIONS
from ringstack.services.orchestration.resources.registry import (
    EXTERNAL,
    RESOURCE_TYPES,
    is_same_type,
)
from tests.support.services.compute_harness import IMAGE, NETWORK
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    call_service,
    heat_test_resource,
    resource,
    template_of,
)
from tests.unit.ringstack.services.orchestration.snapshots import DISK
from tests.unit.ringstack.services.orchestration.stack_operations import (
    completed_ids,
    nested_stack,
    volume_ids,
)
from tests.unit.ringstack.services.orchestration.templates import server

# The properties that force a replacement, for types that hold data or addresses. They match
# Heat 27, and also CloudFormation for the types that it has.
REPLACING = {
    "AWS::EC2::Instance": "AvailabilityZone BlockDeviceMappings ImageId KeyName LaunchTemplate "
    "NovaSchedulerHints PrivateIpAddress",
    "AWS::EC2::EIP": "",
    "AWS::EC2::Volume": "",
    "AWS::AutoScaling::AutoScalingGroup": "",
    "AWS::CloudFormation::Stack": "",
    "AWS::S3::Bucket": "BucketName",
    "AWS::SNS::Subscription": "Endpoint Protocol TopicArn",
    "AWS::SNS::Topic": "FifoTopic TopicName",
    "AWS::SQS::Queue": "FifoQueue QueueName",
    "OS::Cinder::Volume": "availability_zone image imageRef multiattach snapshot_id source_volid",
    "OS::Heat::ResourceGroup": "",
    "OS::Heat::Stack": "",
    "OS::Keystone::Project": "parent",
    "OS::Keystone::User": "",
    "OS::Nova::Server": "availability_zone block_device_mapping block_device_mapping_v2 "
    "config_drive diskConfig key_name personality scheduler_hints security_groups user_data_format",
    "OS::Swift::Container": "name",
    "OS::Trove::Instance": "availability_zone datastore_type networks replica_of restore_point",
    "OS::Zaqar::Queue": "name",
    "OS::Zaqar::Subscription": "queue_name",
}


def test_every_property_declares_its_update_behaviour() -> None:
    for type_name, resource_type in {**RESOURCE_TYPES, "external": EXTERNAL}.items():
        for name, schema in (
            *resource_type.properties.items(),
            *(resource_type.template_properties or {}).items(),
        ):
            assert schema.change in {IN_PLACE, REPLACE, UNSUPPORTED}, (type_name, name)
            assert schema.refers in {"", *COLLECTIONS}, (type_name, name)


@pytest.mark.parametrize("type_name", REPLACING)
def test_stateful_types_are_replaced_only_where_upstream_does(type_name: str) -> None:
    schemas = RESOURCE_TYPES[type_name].template_properties or RESOURCE_TYPES[type_name].properties
    replacing = sorted(name for name, schema in schemas.items() if schema.change == REPLACE)
    assert replacing == REPLACING[type_name].split()


def test_aliases_are_the_same_type() -> None:
    assert is_same_type("OS::Heat::SoftwareDeployments", "OS::Heat::SoftwareDeploymentGroup")
    assert is_same_type("OS::Ceilometer::GnocchiResourcesAlarm", "OS::Aodh::GnocchiResourcesAlarm")
    assert not is_same_type("OS::Neutron::Net", "OS::Neutron::ProviderNet")


def group_of(member: dict[str, Any]) -> dict[str, Any]:
    return resource("OS::Heat::ResourceGroup", count=1, resource_def=member)


@pytest.mark.parametrize(
    "definition", [resource, lambda _: resource("My::Data"), lambda path: group_of(resource(path))]
)
def test_templates_from_another_directory_keep_their_volumes(
    harness: OrchestrationHarness, definition: Callable[[str], dict[str, Any]]
) -> None:
    def request(path: str) -> dict[str, Any]:
        return {
            "template": template_of(data=definition(path)),
            "files": {path: json.dumps(template_of(disk=DISK))},
            "environment": {"resource_registry": {"My::Data": path}},
        }

    harness.create(**request("file:///first/data.yaml"))
    volumes, moved = volume_ids(harness), request("file:///second/data.yaml")
    preview = harness.stack("PUT", f"{harness.path()}/preview?show_nested=1", moved).body
    assert preview["resource_changes"]["replaced"] == []
    assert (harness.change(**moved)["stack_status"], volume_ids(harness)) == (
        "UPDATE_COMPLETE",
        volumes,
    )


def test_switching_between_two_supplied_files_applies_the_new_one(
    harness: OrchestrationHarness,
) -> None:
    files = {f"{name}.yaml": json.dumps(template_of({"name": name})) for name in "ab"}
    outputs = {"name": {"get_attr": ["part", "name"]}}
    harness.create(template_of(outputs, part=resource("a.yaml")), files=files)
    harness.change(template_of(outputs, part=resource("b.yaml")), files=files)
    assert harness.outputs() == {"name": "b"}
    assert harness.resources()["part"]["resource_type"] == "b.yaml"


def test_replacing_a_name_with_its_id_changes_nothing(harness: OrchestrationHarness) -> None:
    image_name = call_service(harness, "GET", f"/image/v2/images/{IMAGE}")["name"]
    network_name = call_service(harness, "GET", f"/network/v2.0/networks/{NETWORK}")["network"][
        "name"
    ]
    by_name = template_of(
        disk=resource("OS::Cinder::Volume", size=1, image=image_name),
        port=resource("OS::Neutron::Port", network=network_name),
        server=server(image=image_name, networks=[{"network": network_name, "tag": "a"}]),
    )
    by_id = template_of(
        disk=resource("OS::Cinder::Volume", size=1, imageRef=IMAGE, snapshot_id=""),
        port=resource("OS::Neutron::Port", network_id=NETWORK),
        server=server(networks=[{"uuid": NETWORK, "tag": "a"}]),
    )
    created = completed_ids(harness, harness.create(by_name))
    for template in (by_id, by_name):
        preview = harness.stack("PUT", f"{harness.path()}/preview", {"template": template}).body
        assert len(preview["resource_changes"]["unchanged"]) == 3
        assert completed_ids(harness, harness.change(template)) == created
        assert {row["resource_status"] for row in harness.resources().values()} == {
            "CREATE_COMPLETE"
        }


def test_name_refers_to_the_object_it_named_at_creation(harness: OrchestrationHarness) -> None:
    def template(network: str) -> dict[str, Any]:
        return template_of(port=resource("OS::Neutron::Port", network=network))

    harness.create(template_of(net=resource("OS::Neutron::Net", name="old")), "networks")
    created = completed_ids(harness, harness.create(template("old")))
    harness.change(template_of(net=resource("OS::Neutron::Net", name="new")), "networks")
    assert completed_ids(harness, harness.change(template("new"))) == created


@pytest.mark.parametrize("wrap", [dict, lambda **resources: {"it": nested_stack(**resources)}])
def test_unsupported_update_is_rejected_before_anything_changes(
    harness: OrchestrationHarness, wrap: Any
) -> None:
    harness.create(template_of(**wrap(disk=DISK)))
    restored = resource("OS::Cinder::Volume", size=1, backup_id="backup")
    for path in (harness.path(), f"{harness.path()}/preview"):
        reply = harness.stack("PUT", path, {"template": template_of(**wrap(disk=restored))})
        assert (reply.status, reply.body["error"]["type"]) == (400, "NotSupported")
        assert "backup_id of disk" in reply.body["error"]["message"]
    assert harness.wait_for_stack()["stack_status"] == "CREATE_COMPLETE"


def test_late_unsupported_value_leaves_the_resource_alone(
    harness: OrchestrationHarness,
) -> None:
    harness.create(template_of(disk=DISK))
    volumes, backup = volume_ids(harness), {"get_attr": ["source", "output"]}
    restored = resource("OS::Cinder::Volume", size=1, backup_id=backup)
    stack = harness.change(template_of(disk=restored, source=heat_test_resource()))
    assert stack["stack_status"] == "UPDATE_FAILED"
    assert "backup_id of disk" in stack["stack_status_reason"]
    assert harness.resources()["disk"]["resource_status"] == "CREATE_COMPLETE"
    assert volume_ids(harness) == volumes
