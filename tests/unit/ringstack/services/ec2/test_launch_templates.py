"""Tests for launch templates in the EC2 API and in stacks."""

from __future__ import annotations

from typing import Any

from ringstack.services.ec2.mapping.launch_templates import merge
from tests.support.services.compute_harness import IMAGE
from tests.support.services.ec2_client import ec2_client, error_code
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)
from tests.unit.ringstack.services.orchestration.templates import member_ids


def test_versions_are_created_selected_and_deleted(harness: OrchestrationHarness, ec2: Any) -> None:
    def numbers(**parameters: Any) -> list[int]:
        listed = ec2.describe_launch_template_versions(**parameters)["LaunchTemplateVersions"]
        return [version["VersionNumber"] for version in listed]

    web, data = {"LaunchTemplateName": "web"}, {"ImageId": IMAGE, "InstanceType": "f1"}
    created = ec2.create_launch_template(**web, LaunchTemplateData=data)["LaunchTemplate"]
    by_id = {"LaunchTemplateId": created["LaunchTemplateId"]}
    code = error_code(ec2.create_launch_template, **web, LaunchTemplateData=data)
    assert code == "InvalidLaunchTemplateName.AlreadyExistsException"
    code = error_code(ec2_client(harness, "other").delete_launch_template, **by_id)
    assert code == "InvalidLaunchTemplateId.NotFound"
    add_version = ec2.create_launch_template_version
    code = error_code(add_version, **web, LaunchTemplateData={"KernelId": "k"})
    assert code == "UnsupportedOperation"

    second = add_version(**by_id, SourceVersion="1", LaunchTemplateData={"InstanceType": "f2"})
    assert second["LaunchTemplateVersion"]["LaunchTemplateData"] == data | {"InstanceType": "f2"}
    assert (numbers(**web), numbers(**web, MaxVersion="1")) == ([2, 1], [1])
    ec2.modify_launch_template(**web, DefaultVersion="$Latest")
    assert numbers(Versions=["$Default"]) == [2]
    outcome = ec2.delete_launch_template_versions(**web, Versions=["1", "2", "3"])
    assert len(outcome["UnsuccessfullyDeletedLaunchTemplateVersions"]) == 2
    assert numbers(**web) == [2]
    ec2.delete_launch_template(**by_id)
    assert ec2.describe_launch_templates()["LaunchTemplates"] == []


def test_request_overrides_the_template() -> None:
    data = {"InstanceType": "a", "NetworkInterfaces": [{"DeviceIndex": 0, "SubnetId": "old"}]}
    request = {"InstanceType": "b", "SubnetId": "new", "SecurityGroupIds": ["g"]}
    interface = {"DeviceIndex": 0, "SubnetId": "new", "Groups": ["g"]}
    assert merge(data, request, "Groups") == {"InstanceType": "b", "NetworkInterfaces": [interface]}


def launched(flavor: str, team: str, **more: Any) -> dict[str, Any]:
    """Return a template with an instance and a group that use one launch template."""
    specification = {"ResourceType": "instance", "Tags": [{"Key": "from", "Value": "template"}]}
    data = {"ImageId": IMAGE, "InstanceType": flavor, "TagSpecifications": [specification]}
    version = {"get_attr": ["launch", "LatestVersionNumber"]}
    common = {
        "LaunchTemplate": {"LaunchTemplateId": {"get_resource": "launch"}, "Version": version},
        "Tags": [{"Key": "team", "Value": team}],
    }
    return template_of(
        launch=resource("AWS::EC2::LaunchTemplate", LaunchTemplateData=data),
        vm=resource("AWS::EC2::Instance", **common),
        group=resource("AWS::AutoScaling::AutoScalingGroup", MinSize=1, MaxSize=1, **common),
        **more,
    )


def test_stack_keeps_its_instances_through_updates_and_a_rollback(
    harness: OrchestrationHarness, ec2: Any
) -> None:
    def servers() -> list[str]:
        types = ("AWS::EC2::Instance", "AWS::AutoScaling::Instance")
        return [server for name in types for server in member_ids(harness, name)]

    stack = harness.create(launched("f1", "a"), disable_rollback=False)
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    vm, member = servers()
    assert harness.change(launched("f1", "b"))["stack_status"] == "UPDATE_COMPLETE"
    for server in (vm, member):
        assert harness.show(server)["metadata"].items() >= {"from": "template", "team": "b"}.items()
    failing = launched("f2", "b", bad=heat_test_resource(["vm", "group"], fail=True))
    assert harness.change(failing)["stack_status"] == "ROLLBACK_COMPLETE"
    assert servers() == [vm, member]
    assert harness.change(launched("f2", "b"))["stack_status"] == "UPDATE_COMPLETE"
    assert (servers()[0] != vm, servers()[1]) == (True, member)
    assert harness.delete() == "DELETE_COMPLETE"
    assert ec2.describe_launch_templates()["LaunchTemplates"] == []
