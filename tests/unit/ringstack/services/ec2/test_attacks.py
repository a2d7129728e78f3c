"""Requests that try to lose data, evade a check, or use unbounded resources."""

from __future__ import annotations

import base64
from typing import Any
from unittest import mock

import pytest

from authd.identity_api import IdentityAPI
from core.errors import Refused
from core.observability.audit import AUDIT
from ringstack.services.ec2 import client_tokens, dispatch
from ringstack.services.ec2.mapping import ids, key_pairs
from ringstack.services.ec2.protocol.listing import apply_filters
from tests.support.services.ec2_client import ec2_client, error_code
from tests.support.services.orchestration_harness import OrchestrationHarness, call_service
from tests.unit.ringstack.services.ec2.ec2_resources import (
    as_tags,
    create_network,
    launch,
    show,
    tags_of,
)

NEUTRON, SERVERS = "/network/v2.0", "/compute/v2.1/servers"


def test_a_deleted_image_owner_has_no_account_number(identity: OrchestrationHarness) -> None:
    assert identity.authority is not None
    assert identity.run(IdentityAPI(identity.authority).account_number_of("gone")) == ""


def test_tagging_preserves_openstack_metadata_and_tags(
    harness: OrchestrationHarness, ec2: Any
) -> None:
    path, vpc = create_network(harness)
    call_service(harness, "PUT", f"{path}/tags", {"tags": ["a=1", "a=2", "b="]})
    instance = launch(harness, ec2)
    (server,) = call_service(harness, "GET", SERVERS)["servers"]
    metadata_path, metadata = f"{SERVERS}/{server['id']}/metadata", {"key": "x" * 255, "Name": "n"}
    call_service(harness, "PUT", metadata_path, {"metadata": metadata})
    ec2.create_tags(Resources=[vpc, instance], Tags=as_tags({"c": "3"}))
    assert sorted(call_service(harness, "GET", path)["network"]["tags"]) == [
        "a=1",
        "a=2",
        "b=",
        "c=3",
    ]
    assert call_service(harness, "GET", metadata_path)["metadata"] == metadata | {"c": "3"}


def test_an_omitted_delete_on_termination_deletes_nothing(
    harness: OrchestrationHarness, ec2: Any
) -> None:
    persistent_disk = {
        "DeviceName": "/dev/xvda",
        "Ebs": {"VolumeSize": 1, "DeleteOnTermination": False},
    }
    instance = launch(harness, ec2, BlockDeviceMappings=[persistent_disk])
    ec2.modify_instance_attribute(
        InstanceId=instance, BlockDeviceMappings=[{"DeviceName": "/dev/xvda"}]
    )
    image = ec2.create_image(InstanceId=instance, Name="copy")["ImageId"]
    harness.run_until_idle()
    larger = [{"DeviceName": "/dev/xvda", "Ebs": {"VolumeSize": 2}}]
    for each in (instance, launch(harness, ec2, ImageId=image, BlockDeviceMappings=larger)):
        assert not show(ec2, each)["BlockDeviceMappings"][0]["Ebs"]["DeleteOnTermination"]


def test_a_detached_interface_remains(harness: OrchestrationHarness, ec2: Any) -> None:
    vpc = ec2.create_vpc(CidrBlock="10.9.0.0/16")["Vpc"]["VpcId"]
    subnet = ec2.create_subnet(VpcId=vpc, CidrBlock="10.9.0.0/24")["Subnet"]["SubnetId"]
    interfaces = [{"DeviceIndex": index, "SubnetId": subnet} for index in range(2)]
    second = show(ec2, launch(harness, ec2, NetworkInterfaces=interfaces))["NetworkInterfaces"][1]
    ec2.detach_network_interface(AttachmentId=second["Attachment"]["AttachmentId"])
    harness.run_until_idle()
    listed = ec2.describe_network_interfaces(NetworkInterfaceIds=[second["NetworkInterfaceId"]])
    assert listed["NetworkInterfaces"][0]["Status"] == "available"


def test_a_new_description_keeps_a_rules_ip_version(
    harness: OrchestrationHarness, ec2: Any
) -> None:
    body = {"security_group": {"name": "six"}}
    group = call_service(harness, "POST", f"{NEUTRON}/security-groups", body)["security_group"][
        "id"
    ]
    path = f"{NEUTRON}/security-group-rules"
    fields = {"security_group_id": group, "remote_group_id": group, "ethertype": "IPv6"}
    body = {"security_group_rule": fields | {"direction": "ingress"}}
    rule = call_service(harness, "POST", path, body)["security_group_rule"]["id"]
    change = {"SecurityGroupRuleId": ids.SECURITY_GROUP_RULE.ec2_id(rule), "Description": "new"}
    ec2.update_security_group_rule_descriptions_ingress(
        GroupId=group, SecurityGroupRuleDescriptions=[change]
    )
    (native_rule,) = call_service(harness, "GET", f"{path}?remote_group_id={group}")[
        "security_group_rules"
    ]
    assert (native_rule["ethertype"], native_rule["description"]) == ("IPv6", "new")


def test_the_gateway_of_a_shared_router_is_not_changed(
    harness: OrchestrationHarness, ec2: Any
) -> None:
    router = call_service(harness, "POST", f"{NEUTRON}/routers", {"router": {}})["router"]["id"]
    for index in range(2):
        path, vpc = create_network(harness)
        fields = {"network_id": path[-36:], "cidr": f"10.9.{index}.0/24", "ip_version": 4}
        subnet = call_service(harness, "POST", f"{NEUTRON}/subnets", {"subnet": fields})["subnet"]
        target = f"{NEUTRON}/routers/{router}/add_router_interface"
        call_service(harness, "PUT", target, {"subnet_id": subnet["id"]})
    gateway = ec2.create_internet_gateway()["InternetGateway"]["InternetGatewayId"]
    request = {"InternetGatewayId": gateway, "VpcId": vpc}
    assert error_code(ec2.attach_internet_gateway, **request) == "DependencyViolation"


def test_a_dry_run_has_status_412_and_logs_no_change(
    harness: OrchestrationHarness, ec2: Any
) -> None:
    _, vpc = create_network(harness)
    form = f"Action=DeleteVpc&VpcId={vpc}&DryRun=true".encode()
    with mock.patch.object(AUDIT, "record_request") as record:
        assert harness.call("POST", "/", who="demo", raw=form, prefix="/ec2").status == 412
        ec2.delete_vpc(VpcId=vpc)
    events = [(call.args[1].action, call.args[2]) for call in record.call_args_list]
    assert events == [("DeleteVpc", 412), ("DELETE", 204), ("DeleteVpc", 200)]


def test_the_work_of_a_transaction_is_limited(
    harness: OrchestrationHarness, ec2: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dispatch, "CALLS_MAX", 5)
    vpcs = [create_network(harness)[1] for _ in range(4)]
    ec2.create_tags(Resources=vpcs[:1] * 50, Tags=as_tags({"a": "1"}))
    assert error_code(ec2.create_tags, Resources=vpcs, Tags=as_tags({"a": "2"})) == "InvalidRequest"
    assert tags_of(ec2, vpcs[0]) == {"a": "1"}


def test_the_work_of_filters_is_limited() -> None:
    items = [{"Values": ["a" * 256] * 50}] * 1000
    wildcards = [{"Name": "value", "Values": [f"*{'?' * 128}{n}*" for n in range(200)]}]
    with pytest.raises(Refused, match="too many comparisons"):
        apply_filters(items, wildcards, {"value": "Values"})


def test_the_stored_responses_are_limited(ec2: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_tokens, "RESPONSE_CHARS_MAX", 1)
    request = {"Size": 1, "AvailabilityZone": "nova"}
    volumes = [ec2.create_volume(**request, ClientToken=token)["VolumeId"] for token in "abba"]
    assert (volumes[1], len(set(volumes))) == (volumes[2], 3)


def test_a_key_without_an_algorithm_is_rejected() -> None:
    with pytest.raises(Refused, match="not in valid OpenSSH"):
        key_pairs.openssh_form(base64.b64encode(bytes(30)))


def test_a_lock_protects_the_settings_in_the_record(
    harness: OrchestrationHarness, ec2: Any
) -> None:
    instance = launch(harness, ec2)
    (server,) = call_service(harness, "GET", SERVERS)["servers"]
    call_service(harness, "POST", f"{SERVERS}/{server['id']}/action", {"lock": None})
    target = {"InstanceId": instance}
    for action, parameters in (
        (ec2.modify_instance_metadata_options, target | {"HttpTokens": "optional"}),
        (ec2.modify_instance_attribute, target | {"DisableApiTermination": {"Value": False}}),
        (ec2.associate_iam_instance_profile, target | {"IamInstanceProfile": {"Name": "web"}}),
        (ec2.create_tags, {"Resources": [instance], "Tags": as_tags({"a/b": "c"})}),
    ):
        assert error_code(action, **parameters) == "IncorrectState"


def test_a_reader_sees_no_user_data(harness: OrchestrationHarness, ec2: Any) -> None:
    ec2.create_launch_template(LaunchTemplateName="web", LaunchTemplateData={"UserData": "c2Vj"})
    for client, expected in ((ec2, "c2Vj"), (ec2_client(harness, "demo:reader"), None)):
        reply = client.describe_launch_template_versions(LaunchTemplateName="web")
        assert reply["LaunchTemplateVersions"][0]["LaunchTemplateData"].get("UserData") == expected
